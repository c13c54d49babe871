{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "corelog.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "corelog.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The web console of each node is a Kafka client of the others.
    - from:
        - podSelector:
            matchLabels:
              {{- include "corelog.selector" . | nindent 14 }}
      ports: [{port: 9092}, {port: 9093}]
    {{- if .Values.mirror.from }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "corelog.mirrorSelector" . | nindent 14 }}
      ports: [{port: 9092}]
    {{- end }}
    {{- /* A rule with an empty list of peers would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports:
        - port: 9092
        {{- range include "corelog.httpPorts" $ | fromYaml }}
        - port: {{ . }}
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 9644}]
    {{- end }}
{{- end }}
