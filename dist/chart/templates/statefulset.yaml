{{- $name := include "highlander.name" . }}
{{- $is_cluster := gt (int .Values.replicas) 1 }}
{{- $endpoints := dict }}
{{- include "highlander.endpoints" (list . $endpoints) }}
{{- $secrets := .Values.trial | default false | ternary list $endpoints.sources }}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- if and (not .Values.persistence.size) .Values.persistence.ephemeralSize (not (dig "limits" "ephemeral-storage" "" $resources)) }}
{{- $resources = merge $resources (dict "requests" (dict "ephemeral-storage" .Values.persistence.ephemeralSize)) }}
{{- end }}
# A StatefulSet gives pods names that stay, and replaces them one after the other, each when the one before is
# ready.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "highlander.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # Starts all pods at once. With `cluster_size` a node that is alone is never ready, and the next one would
  # wait for it.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "highlander.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "highlander.selector" . | nindent 8 }}
        {{- with omit (merge (deepCopy (.Values.podLabels | default dict)) (.Values.commonLabels | default dict)) "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Another configuration replaces the pods.
        checksum/config: {{ include "highlander.config" . | sha256sum }}
        {{- with merge (deepCopy (.Values.podAnnotations | default dict)) (dict "kubectl.kubernetes.io/default-container" "highlander") }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # More than the pod needs to end: the pause of preStop, 28 s to give its groups away, and
      # shutdown_timeout.
      terminationGracePeriodSeconds: 65
      {{- with include "highlander.account" . }}
      serviceAccountName: {{ . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{- include "highlander.podSecurity" . | nindent 8 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "highlander.selector" . | fromYaml)) }}
      {{- $affinity := dict }}
      {{- if eq (include "highlander.apart" .) "soft" }}
      {{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $apart))) }}
      {{- else if not (has (include "highlander.apart" .) (list "auto" "none")) }}
      {{- $_ := set $affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $apart)) }}
      {{- end }}
      {{- range $kind, $rules := .Values.affinity }}
      {{- $_ := set $affinity $kind $rules }}
      {{- end }}
      {{- with $affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with include "highlander.spread" . | fromYamlArray }}
      topologySpreadConstraints:
        {{- range . }}
        - {{- toYaml (hasKey . "labelSelector" | ternary . (merge (dict "labelSelector" $apart.labelSelector) .)) | nindent 10 }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- if $is_cluster }}
      # A pod gets its DNS name only after its first container has started. If the nodes asked for each other before,
      # DNS would cache the "no such name" for 30 s. Each of these containers exits at once, and the kubelet takes about
      # a second to notice. The image has no `sleep`.
      initContainers:
        {{- range list "publish-address" "await-dns" }}
        - name: {{ . }}
          {{- include "highlander.image" $ | nindent 10 }}
          args: [--version]
          securityContext: {{- include "highlander.containerSecurity" $ | nindent 12 }}
          resources: {{- toYaml $resources | nindent 12 }}
        {{- end }}
      {{- end }}
      containers:
        - name: highlander
          {{- include "highlander.image" . | nindent 10 }}
          args:
            - --config
            - /etc/highlander/highlander.yml
            {{- if $is_cluster }}
            - --cluster-advertise
            - $(POD_IP)
            {{- end }}
            - --cores
            - {{ .Values.cores | quote }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: data, containerPort: 9091}
            - {name: admin, containerPort: 9092}
            - {name: gossip, containerPort: 6746, protocol: UDP}
          # An earlier image answers only when it has read the held requests. This allows ten minutes.
          startupProbe:
            httpGet: {path: /-/healthy, port: admin}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /-/healthy, port: admin}
            periodSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /-/ready, port: admin}
            periodSeconds: 2
            failureThreshold: 2
          {{- if semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
          # The Service sends new connections to a deleted pod for a moment longer. If the pod were gone by then, such a
          # request would hang until the sender's remote_timeout.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          {{- end }}
          securityContext: {{- include "highlander.containerSecurity" . | nindent 12 }}
          resources: {{- toYaml $resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/highlander, readOnly: true}
            {{- if $is_cluster }}
            - {name: keys, mountPath: /etc/highlander-keys, readOnly: true}
            {{- end }}
            {{- if include "highlander.adminSecret" . }}
            - {name: admin, mountPath: /etc/highlander-admin, readOnly: true}
            {{- end }}
            {{- if $secrets }}
            - {name: secrets, mountPath: /etc/highlander-secrets, readOnly: true}
            {{- end }}
            {{- if .Values.persistence.size }}
            - {name: data, mountPath: /var/lib/highlander}
            {{- else }}
            - {name: hold, mountPath: /var/lib/highlander/hold}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          {{- if .Values.configInSecret }}
          secret: {secretName: {{ $name }}, defaultMode: 0440}
          {{- else }}
          configMap: {name: {{ $name }}}
          {{- end }}
        {{- if $is_cluster }}
        - name: keys
          secret: {secretName: {{ include "highlander.secret" . }}, defaultMode: 0440}
        {{- end }}
        {{- with include "highlander.adminSecret" . }}
        - name: admin
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with $secrets }}
        - name: secrets
          projected:
            defaultMode: 0440
            sources: {{- toYaml . | nindent 14 }}
        {{- end }}
        {{- if not .Values.persistence.size }}
        - name: hold
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- with .Values.persistence }}
  {{- if .size }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- if .storageClass }}
        storageClassName: {{ .storageClass }}
        {{- end }}
        resources:
          requests: {storage: {{ .size }}}
  {{- end }}
  {{- end }}
