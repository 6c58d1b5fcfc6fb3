{{- if .Values.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "highlander.name" . }}
  labels:
    {{- include "highlander.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $rules := .Files.Get "files/alerts.yml" }}
  {{- $job := print (include "highlander.name" .) "-nodes" }}
  {{- if not (hasPrefix "highlander" $job) }}
  {{- $rules = replace `job=~"highlander.*"` (printf `job=~"highlander.*|%s"` $job) $rules }}
  {{- end }}
  {{- $rules | replace "runbook_url: RUNBOOK.md" (print "runbook_url: " (.Values.prometheusRule.runbookUrl | default "RUNBOOK.md")) | nindent 2 }}
{{- end }}
