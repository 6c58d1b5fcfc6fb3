{{/* Takes a value's path, its key for the program, and the value. Fails if that is plainly of another kind than the key's. */}}
{{- define "highlander.value" -}}
{{- $path := index . 0 -}}
{{- $key := index . 1 -}}
{{- $text := index . 2 | toString | trim | lower | replace "-" "_" | replace " " "_" -}}
{{- $kinds := list
  (list "hold_memory hold_dir_size max_body max_decoded max_size" "[0-9][0-9.,_]*(e[+]?[0-9]+|b|[kmgt]i?b?)?" "a size such as 512MiB")
  (list "remote_timeout health_tick health_expiry health_expiry_max hold_window gap_wait failback_delay max_lag shutdown_timeout cluster_settle min_backoff max_backoff" "0|([0-9.,]+_*\\pL+_*)+" "a duration such as 30s")
  (list "max_connections max_groups max_sources cluster_size max_in_flight" "[1-9][0-9.,_e+]*" "a number from 1 on")
  (list "merge" "series|source|off|false|no" "series, source or off")
  (list "source_identity" "auto|user|connection" "auto, user or connection")
  (list "driver" "auto|(io_)?uring|epoll" "auto, uring or epoll")
  (list "log_format" "text|json" "text or json")
  (list "log_level" "debug|info|warn(ing)?|err(or)?" "debug, info, warn or error")
  (list "cluster_mode" "relay|mirror" "relay or mirror")
  (list "delivery" "direct|queued" "direct or queued")
  (list "out_of_order" "refused|allowed" "refused or allowed")
  (list "on_full" "refuse|drop_oldest" "refuse or drop_oldest")
  (list "on_removed" "keep|drain" "keep or drain") -}}
{{- range $kinds -}}
{{- if and (has $key (splitList " " (first .))) (not (regexMatch (printf "^(|<nil>|none|%s)$" (index . 1)) $text)) -}}
{{- fail (print $path " must be " (last .)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes the root and the program's configuration, and fails for settings that can't work together. */}}
{{- define "highlander.check" -}}
{{- $values := (first .).Values -}}
{{- $config := last . -}}
{{- include "highlander.value" (list "holdMemory" "hold_memory" $config.hold_memory) -}}
{{- with dig "limits" "memory" "" ($values.resources | default dict) -}}
{{- $hold := include "highlander.bytes" (list $config.hold_memory 1024) | float64 -}}
{{- if ge $hold (include "highlander.bytes" (list . 1000) | float64) -}}
{{- fail (printf "holdMemory %v is not below resources.limits.memory %v: the pod would be killed when an outage fills it" $config.hold_memory .) -}}
{{- end -}}
{{- end -}}
{{- range $values.groupLabels -}}
{{- if has . ($values.replicaLabels | default list) -}}
{{- fail (print "groupLabels and replicaLabels both have " .) -}}
{{- end -}}
{{- end -}}
{{- if and $config.cluster_bind (gt (int $config.max_groups) 1000) -}}
{{- fail "config.max_groups is more than the 1000 that a cluster can have" -}}
{{- end -}}
{{- if and $config.cluster_size (or $config.cluster_lease (lt (int $config.cluster_size) 3)) -}}
{{- fail "config.cluster_size must be 3 or more, and excludes cluster_lease" -}}
{{- end -}}
{{- if and (not $values.config.cluster_connect) (gt (int $values.replicas) 0) (ge (int $config.cluster_size) (mul 2 (int $values.replicas))) -}}
{{- fail "replicas are no majority of config.cluster_size" -}}
{{- end -}}
{{- /* Each mount, and whether it may hold a queue. The chart's emptyDir may not: it ends with the pod. */ -}}
{{- $mounts := ternary (dict "/var/lib/highlander/hold" false) (dict "/var/lib/highlander" true) (empty $values.persistence.size) -}}
{{- range $values.extraVolumeMounts -}}
{{- $_ := set $mounts (clean .mountPath) true -}}
{{- end -}}
{{- range $number, $stanza := $config.remote_write -}}
{{- $path := printf "remoteWrite[%d]" $number -}}
{{- $_ := required (print $path " needs a url") $stanza.url -}}
{{- $dir := ($stanza.queue | default dict).dir | default "" -}}
{{- if ne (eq (toString $stanza.delivery | lower) "queued") (ne $dir "") -}}
{{- fail (print $path " needs both `delivery: queued` and queue.dir, or neither") -}}
{{- end -}}
{{- $is_on_disk := false -}}
{{- /* The keys come in order, so the innermost mount decides. */ -}}
{{- range $mount, $is_disk := $mounts -}}
{{- if hasPrefix (print $mount "/") (print (clean $dir) "/") -}}
{{- $is_on_disk = $is_disk -}}
{{- end -}}
{{- end -}}
{{- if and $dir (not $is_on_disk) -}}
{{- fail (print $path ".queue needs a disk, or its data is lost with the pod: set persistence.size, and a dir under /var/lib/highlander") -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Takes a stanza's path and the stanza, and fails if it has a template. kube-prometheus-stack expands those, but with its
own values and release name, so expanding them here would give another result.
*/}}
{{- define "highlander.literal" -}}
{{- range $key, $value := last . -}}
{{- if regexMatch `\{\{-?([ .$]|\\"|[a-z]+ ).*\}\}` (toJson $value) -}}
{{- fail (print (first $) "." $key " has a template in {{ }}, which this chart does not expand: write its result. If it is no template, move remoteWrite to config.remote_write") -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Takes the values, a value's path and the file that it names, and fails unless the pods may have that file. The chart
can't see what a webhook mounts, so it trusts /vault/secrets and /var/run/secrets, but for the account's token.
*/}}
{{- define "highlander.file" -}}
{{- $values := index . 0 -}}
{{- $path := index . 1 -}}
{{- $file := index . 2 | toString -}}
{{- $file = ternary $file (print "/etc/highlander/" $file) (isAbs $file) | clean -}}
{{- $is_of_account := hasPrefix "/var/run/secrets/kubernetes.io/serviceaccount/" $file -}}
{{- $places := list "/etc/ssl/certs/ca-certificates.crt" "/etc/highlander-keys" "/etc/highlander-admin" "/etc/highlander-secrets" "/var/lib/highlander" "/vault/secrets" -}}
{{- $places = concat $places (ternary list (list "/var/run/secrets") $is_of_account) ($values.providedPaths | default list) -}}
{{- range $values.extraVolumeMounts -}}
{{- $places = append $places .mountPath -}}
{{- end -}}
{{- $is_there := false -}}
{{- range $places -}}
{{- $is_there = or $is_there (hasPrefix (print (clean . | trimSuffix "/") "/") (print $file "/")) -}}
{{- end -}}
{{- if not $is_there -}}
{{- $advice := "Refer to a Secret in its place, as tlsConfig.ca, .cert, .keySecret, basicAuth.password and authorization.credentials can, or mount the file" -}}
{{- if $is_of_account -}}
{{- $advice = "The chart mounts no token, and the pods do not have Prometheus' account. Set serviceAccount.name, and mount a projected volume with its serviceAccountToken or CA" -}}
{{- end -}}
{{- fail (printf "%s names %s, which Highlander's pods do not have. %s with extraVolumes and extraVolumeMounts. If your image or a webhook provides the file, list it in providedPaths" $path $file $advice) -}}
{{- end -}}
{{- end -}}
