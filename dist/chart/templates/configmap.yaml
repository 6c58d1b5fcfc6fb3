apiVersion: v1
kind: {{ if .Values.configInSecret }}Secret{{ else }}ConfigMap{{ end }}
metadata:
  name: {{ include "highlander.name" . }}
  labels: {{- include "highlander.labels" . | nindent 4 }}
{{ if .Values.configInSecret }}stringData{{ else }}data{{ end }}:
  highlander.yml: |
    {{- include "highlander.config" . | nindent 4 }}
