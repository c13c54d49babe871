apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "corelog.metadata" . | nindent 2 }}
data:
  server.properties: |
    {{- include "corelog.properties" . | trim | nindent 4 }}
