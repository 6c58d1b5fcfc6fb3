# Gives each node a name, by which the others find it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "highlander.name" . }}-nodes
  labels:
    {{- include "highlander.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Nodes must find each other before they are ready: a node is ready only after it has asked the others.
  publishNotReadyAddresses: true
  selector: {{- include "highlander.selector" . | nindent 4 }}
  ports:
    - {name: gossip, port: 6746, protocol: UDP}
    # A mesh lets nodes connect to each other only at the ports that stand here.
    - {name: data, port: 9091, appProtocol: tcp}
---
# Takes the data. Any node can be reached: one that does not lead relays to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "highlander.name" . }}
  labels:
    {{- include "highlander.labels" . | nindent 4 }}
    {{- with dig "labels" dict (.Values.service | default dict) }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with dig "annotations" dict (.Values.service | default dict) }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- $type := dig "type" "ClusterIP" (.Values.service | default dict) }}
  {{- if ne $type "ClusterIP" }}
  type: {{ $type }}
  {{- end }}
  selector: {{- include "highlander.selector" . | nindent 4 }}
  ports:
    - {name: data, port: 9091, targetPort: data}
