{{- $name := include "highlander.name" . }}
{{- $login := include "highlander.adminSecret" . }}
{{- range $number := until (int .Values.replicas) }}
---
# `helm test`: asks one node whether it is ready and sees all others. Each node has a pod of its own, because
# `helm test --logs` can't show a pod with several containers.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test-{{ $number }}
  labels:
    # With the nodes' name, the Services and the disruption budget would count this pod as a node.
    {{- include "highlander.labels" $ | fromYaml | merge (dict "app.kubernetes.io/name" (print $.Chart.Name "-test")) | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: test
spec:
  # After a rollout, DNS may return a pod's old address for 30 s. So a failure is retried for a minute.
  restartPolicy: OnFailure
  activeDeadlineSeconds: 60
  {{- with include "highlander.account" $ }}
  serviceAccountName: {{ . }}
  {{- end }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: {{- include "highlander.podSecurity" $ | nindent 4 }}
  {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
  {{- with get $.Values $key }}
  {{ $key }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- with dig "nodeAffinity" dict ($.Values.affinity | default dict) }}
  affinity:
    nodeAffinity: {{- toYaml . | nindent 6 }}
  {{- end }}
  containers:
    - name: status
      {{- include "highlander.image" $ | nindent 6 }}
      args:
        - status
        - --admin
        - {{ $name }}-{{ $number }}.{{ $name }}-nodes:9092
        - --nodes
        - {{ $.Values.replicas | quote }}
      {{- if $login }}
        - --user
        - $(ADMIN_USER)
        - --password-file
        - /etc/highlander-admin/password
      env:
        - name: ADMIN_USER
          valueFrom:
            secretKeyRef: {name: {{ $login }}, key: username}
      volumeMounts:
        - {name: admin, mountPath: /etc/highlander-admin, readOnly: true}
      {{- end }}
      securityContext: {{- include "highlander.containerSecurity" $ | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {cpu: 500m, memory: 256Mi}
  {{- if $login }}
  volumes:
    - name: admin
      secret: {secretName: {{ $login }}, defaultMode: 0440}
  {{- end }}
{{- end }}
