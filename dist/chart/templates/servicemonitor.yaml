{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "highlander.name" . }}
  labels:
    {{- include "highlander.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "highlander.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    # The Service does not lead to this port, but each of its pods has it.
    - targetPort: admin
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The operator's label would hide the one that names a storage.
        - {action: labeldrop, regex: endpoint}
        # With `shards`, one Prometheus gets all nodes, so that its alerts can compare them.
        - {action: replace, targetLabel: __tmp_hash, replacement: {{ include "highlander.name" . | quote }}}
      {{- with include "highlander.adminSecret" . }}
      basicAuth:
        username: {name: {{ . }}, key: username}
        password: {name: {{ . }}, key: password}
      {{- end }}
{{- end }}
