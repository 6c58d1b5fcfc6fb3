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
      {{- with include "highlander.adminSecret" . }}
      basicAuth:
        username: {name: {{ . }}, key: username}
        password: {name: {{ . }}, key: password}
      {{- end }}
{{- end }}
