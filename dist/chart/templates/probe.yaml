{{- if and .Values.serviceMonitor.enabled (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/Probe") }}
{{- $name := include "highlander.name" . }}
{{- $nodes := printf "%s-nodes.%s.svc:9092" $name .Release.Namespace }}
# A target that stays when the pods go, and moves to another shard of Prometheus with theirs. The alerts tell by it
# which of the two has happened. It needs no prober: Prometheus scrapes any node, and keeps only `up`.
apiVersion: monitoring.coreos.com/v1
kind: Probe
metadata:
  name: {{ $name }}
  labels:
    {{- include "highlander.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  jobName: probe/{{ $name }}-nodes
  interval: {{ .Values.serviceMonitor.interval }}
  prober: {url: {{ quote $nodes }}, path: /metrics}
  targets:
    staticConfig:
      static: [{{ quote $nodes }}]
      relabelingConfigs:
        - {action: labeldrop, regex: __param_target}
        - {action: replace, targetLabel: __tmp_hash, replacement: {{ quote $name }}}
  metricRelabelings:
    - {action: drop, sourceLabels: [__name__], regex: .+}
  {{- with include "highlander.adminSecret" . }}
  basicAuth:
    username: {name: {{ . }}, key: username}
    password: {name: {{ . }}, key: password}
  {{- end }}
{{- end }}
