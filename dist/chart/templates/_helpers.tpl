{{/* Name of all objects: the release's, unless that says nothing of this chart. */}}
{{- define "highlander.name" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "highlander.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "highlander.labels" -}}
{{ include "highlander.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- with omit (.Values.commonLabels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/version" "app.kubernetes.io/managed-by" "helm.sh/chart" }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "highlander.secret" -}}
{{- .Values.clusterKey.existingSecret | default (printf "%s-keys" (include "highlander.name" .)) -}}
{{- end -}}

{{/* Name of the Secret with the admin listener's users; empty without any. */}}
{{- define "highlander.adminSecret" -}}
{{- with .Values.adminAuth -}}
{{- .existingSecret | default (ternary "" (print (include "highlander.name" $) "-admin") (empty .password)) -}}
{{- end -}}
{{- end -}}

{{/* Name of the pods' account; empty for the namespace's default. An upgrade may reuse values without the key. */}}
{{- define "highlander.account" -}}
{{- with .Values.serviceAccount -}}
{{- .name | default (ternary (include "highlander.name" $) "" (not (empty (or .create .annotations)))) -}}
{{- end -}}
{{- end -}}

{{- define "highlander.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
{{- if ne .Values.image.pullPolicy "IfNotPresent" }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}
{{- end -}}

{{- define "highlander.podSecurity" -}}
{{- $is_open_shift := eq (toString .Values.openShift) "true" -}}
{{- if eq (toString .Values.openShift) "auto" -}}
{{- $is_open_shift = .Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- end -}}
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- if not $is_open_shift -}}
{{- $context = merge $context (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) -}}
{{- end -}}
{{- range $key, $value := .Values.podSecurityContext -}}
{{- $_ := set $context $key $value -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{- define "highlander.containerSecurity" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
{{- range $key, $value := .Values.securityContext -}}
{{- $_ := set $context $key $value -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{/*
The value of `podAntiAffinity` that applies. The API server refuses two constraints of one kind, so beside a user's own
for machines, `auto` can't add its own, and keeps the pods apart as `hard` does.
*/}}
{{- define "highlander.apart" -}}
{{- $rule := toString .Values.podAntiAffinity -}}
{{- range .Values.topologySpreadConstraints -}}
{{- if and (eq $rule "auto") (eq (toString .topologyKey) "kubernetes.io/hostname") (eq (toString .whenUnsatisfiable) "DoNotSchedule") -}}
{{- $rule = "hard" -}}
{{- end -}}
{{- end -}}
{{- $rule -}}
{{- end -}}

{{/*
The pods' topology spread constraints: the user's, and those of `podAntiAffinity: auto`. An anti-affinity can't say
"apart wherever there are several machines": a required one leaves a pod pending, and a preferred one may be outvoted.
*/}}
{{- define "highlander.spread" -}}
{{- $all := .Values.topologySpreadConstraints | default list -}}
{{- if and (eq (include "highlander.apart" .) "auto") (not (hasKey (.Values.affinity | default dict) "podAntiAffinity")) -}}
{{- $machines := dict "maxSkew" 1 "topologyKey" "kubernetes.io/hostname" "whenUnsatisfiable" "DoNotSchedule" -}}
{{- /* Otherwise a tainted control plane counts as an empty machine, for which the second pod waits. */ -}}
{{- if semverCompare ">=1.26-0" .Capabilities.KubeVersion.Version -}}
{{- $_ := set $machines "nodeTaintsPolicy" "Honor" -}}
{{- end -}}
{{- $added := list $machines -}}
{{- /* Any constraint turns off the scheduler's own preference for different zones. */ -}}
{{- if not $all -}}
{{- $added = append $added (dict "maxSkew" 1 "topologyKey" "topology.kubernetes.io/zone" "whenUnsatisfiable" "ScheduleAnyway") -}}
{{- end -}}
{{- $all = concat $all $added -}}
{{- end -}}
{{- toYaml $all -}}
{{- end -}}

{{/* The top-level keys of the program's configuration. */}}
{{- define "highlander.keys" -}}
listen web_config allow_paths admin admin_web_config remote remote_user remote_password remote_password_file remote_ca_file
remote_cert_file remote_key_file remote_server_name remote_lend_credentials_to remote_insecure_skip_verify remote_timeout health_tick
health_expiry health_expiry_max instance_id source_identity trusted_proxies replica_labels group_labels tenant_headers
trust_weight max_body merge hold_window gap_wait failback_delay hold_memory hold_dir hold_dir_size max_decoded max_lag
min_coverage state max_connections max_groups max_sources cores driver shutdown_timeout log_format log_level
cluster_bind cluster_connect cluster_advertise cluster_name cluster_key_file cluster_insecure cluster_size
cluster_lease cluster_lease_ca_file cluster_lease_cert_file cluster_lease_key_file cluster_lease_user
cluster_lease_password_file cluster_mode cluster_copies cluster_settle remote_write sources
{{- end -}}

{{/* The program's configuration. What the values say under `config` comes last. */}}
{{- define "highlander.config" -}}
{{- $name := include "highlander.name" . -}}
{{- $any := ternary "[::]" "0.0.0.0" (eq (toString .Values.ipFamily) "IPv6") -}}
{{- $config := dict
  "listen" (print $any ":9091")
  "admin" (print $any ":9092")
  "hold_memory" .Values.holdMemory
  "hold_dir" "/var/lib/highlander/hold"
  "shutdown_timeout" "30s" -}}
{{- $endpoints := dict -}}
{{- include "highlander.endpoints" (list . $endpoints) -}}
{{- if .Values.trial -}}
{{- $_ := set $config "remote" "none" -}}
{{- else -}}
{{- $_ := set $config "remote_write" $endpoints.list -}}
{{- end -}}
{{- /* Helm reads a bare `off` as false. The default is left out, for images that lack the key. */ -}}
{{- if eq (toString .Values.merge) "false" -}}
{{- $_ := set $config "merge" "off" -}}
{{- else if ne (.Values.merge | default "series") "series" -}}
{{- $_ := set $config "merge" .Values.merge -}}
{{- end -}}
{{- if include "highlander.adminSecret" . -}}
{{- $_ := set $config "admin_web_config" "/etc/highlander-admin/web.yml" -}}
{{- end -}}
{{- if kindIs "slice" .Values.replicaLabels -}}
{{- $_ := set $config "replica_labels" (join "," .Values.replicaLabels | default "none") -}}
{{- end -}}
{{- if .Values.groupLabels -}}
{{- $_ := set $config "group_labels" (join "," .Values.groupLabels) -}}
{{- end -}}
{{- $replicas := int .Values.replicas -}}
{{- if gt $replicas 1 -}}
{{- $nodes := list -}}
{{- range $number := until $replicas -}}
{{- $nodes = append $nodes (printf "%s-%d.%s-nodes:6746" $name $number $name) -}}
{{- end -}}
{{- $_ := set $config "cluster_bind" (print $any ":6746") -}}
{{- $_ := set $config "cluster_connect" $nodes -}}
{{- $_ := set $config "cluster_key_file" "/etc/highlander-keys/keys" -}}
{{- end -}}
{{- $known := regexSplit "[ \n]" (include "highlander.keys" .) -1 -}}
{{- range $typed, $value := .Values.config -}}
{{- $key := regexReplaceAll "([a-z0-9])([A-Z])" $typed "${1}_${2}" | lower | replace "-" "_" | replace "." "_" -}}
{{- if not (has $key $known) -}}
{{- fail (print "config." $typed " is no key that Highlander takes. There are: " (join ", " $known)) -}}
{{- end -}}
{{- if and (eq $key "remote") (ne (toString $value | lower) "none") -}}
{{- include "highlander.url" (list "config.remote" $value) -}}
{{- end -}}
{{- if and (eq $key "cluster_lease") $value (not (contains "://" (toString $value))) -}}
{{- fail "config.cluster_lease must begin with etcd:// or etcds://" -}}
{{- end -}}
{{- if eq $key "remote_write" -}}
{{- range $number, $given := $value -}}
{{- include "highlander.section" (dict "given" $given "out" dict "kind" "stanza" "path" (printf "config.%s[%d]" $typed $number) "result" (dict "sources" list "files" dict)) -}}
{{- end -}}
{{- end -}}
{{- include "highlander.value" (list (print "config." $typed) $key $value) -}}
{{- $_ := set $config $key $value -}}
{{- end -}}
{{- if and (gt $replicas 2) (not $config.cluster_lease) (not (hasKey $config "cluster_size")) -}}
{{- $_ := set $config "cluster_size" $replicas -}}
{{- end -}}
{{- /* The program takes either `remote` with its options, or `remote_write`. */ -}}
{{- if $config.remote -}}
{{- $_ := unset $config "remote_write" -}}
{{- else -}}
{{- range $key, $value := omit $config "remote_write" "remote_timeout" -}}
{{- if and $value (hasPrefix "remote_" $key) -}}
{{- fail (print "config." $key " needs config.remote: write basicAuth and tlsConfig under remoteWrite") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- include "highlander.check" (list . $config) -}}
{{- toYaml $config -}}
{{- end -}}

{{/* Takes a size, and the step of its unit if that has no `i`: 1000 for Kubernetes, 1024 for the program. */}}
{{- define "highlander.bytes" -}}
{{- $text := index . 0 | toString | lower -}}
{{- $step := ternary 1024 (index . 1) (contains "i" $text) -}}
{{- $bytes := regexFind "^[0-9.]+(e[+]?[0-9]+)?" $text | float64 -}}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4) (regexFind "[kmgt]" $text) | int) -}}
{{- $bytes = mulf $bytes $step -}}
{{- end -}}
{{- $bytes -}}
{{- end -}}
