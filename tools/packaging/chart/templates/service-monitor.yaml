{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "corelog.metadata" . | nindent 2 }}
    {{- range $key, $value := .Values.serviceMonitor.labels }}
    {{ $key }}: {{ $value | quote }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "corelog.selector" . | nindent 6 }}
  endpoints:
    - port: admin
      interval: {{ .Values.serviceMonitor.interval }}
      # As in monitoring/prometheus.yml: the alert rules expect one job per cluster, whose name starts with "corelog".
      relabelings:
        - targetLabel: job
          replacement: corelog/{{ .Release.Namespace }}/{{ .Release.Name }}
      metricRelabelings:
        - sourceLabels: [__name__, job]
          regex: kafka_(?:brokers|broker_info|topic_.+|consumergroup_.+);(.+)
          targetLabel: instance
{{- end }}
