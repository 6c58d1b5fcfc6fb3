{{- with .Values.serviceAccount }}
{{- if or .create .annotations }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "highlander.account" $ }}
  labels: {{- include "highlander.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
# The clouds mount tokens of their own.
automountServiceAccountToken: false
{{- end }}
{{- end }}
