{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "highlander.name" . }}
  labels: {{- include "highlander.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "highlander.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: data, protocol: TCP}
    - ports:
        - {port: gossip, protocol: UDP}
      from:
        - podSelector:
            matchLabels: {{- include "highlander.selector" . | nindent 14 }}
    - ports:
        - {port: admin, protocol: TCP}
      from:
        - podSelector: {}
        {{- with .Values.networkPolicy.monitoringNamespace }}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}
        {{- end }}
{{- end }}
