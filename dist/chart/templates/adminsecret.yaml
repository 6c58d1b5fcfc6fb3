{{- with .Values.adminAuth }}
{{- if and .password (not .existingSecret) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "highlander.adminSecret" $ }}
  labels: {{- include "highlander.labels" $ | nindent 4 }}
stringData:
  username: {{ .username | default "admin" | quote }}
  password: {{ .password | quote }}
  web.yml: {{ dict "basic_auth_users" (dict (.username | default "admin") (bcrypt .password)) | toYaml | quote }}
{{- end }}
{{- end }}
