{{- if .Values.mirror.from }}
{{- if and .Values.tls.secretName (not .Values.mirror.secretName) }}
{{- fail "with TLS, the mirror needs client properties in mirror.secretName" }}
{{- end }}
{{- $labels := include "corelog.mirrorSelector" . | fromYaml | toJson }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "corelog.name" . }}-mirror
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ $labels }}
spec:
  replicas: {{ .Values.mirror.replicas }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ $labels }}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: mirror
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - mirror
            - {{ printf "--from=%s" .Values.mirror.from | quote }}
            - --bootstrap={{ include "corelog.domain" . }}:9092
            - --metrics=0.0.0.0:9645
            {{- if .Values.mirror.secretName }}
            - --from-config=/etc/corelog/mirror/source.properties
            - --command-config=/etc/corelog/mirror/target.properties
            {{- end }}
            {{- range .Values.mirror.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          ports: [{name: metrics, containerPort: 9645}]
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          resources: {{ toJson .Values.mirror.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      {{- with .Values.mirror.secretName }}
          volumeMounts: [{name: clients, mountPath: /etc/corelog/mirror, readOnly: true}]
      volumes: [{name: clients, secret: {secretName: {{ . | quote }}}}]
      {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "corelog.name" . }}-mirror
  namespace: {{ .Release.Namespace | quote }}
spec:
  podSelector: {matchLabels: {{ $labels }}}
  policyTypes: [Ingress]
  {{- with .Values.networkPolicy.monitoring }}
  ingress: [{from: {{ toJson . }}, ports: [{port: 9645}]}]
  {{- end }}
{{- end }}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "corelog.name" . }}-mirror
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "corelog.mirrorSelector" . | nindent 4 }}
    {{- range $key, $value := .Values.serviceMonitor.labels }}
    {{ $key }}: {{ $value | quote }}
    {{- end }}
spec:
  selector: {matchLabels: {{ $labels }}}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - targetLabel: job
          replacement: corelog-mirror/{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}
{{- end }}
