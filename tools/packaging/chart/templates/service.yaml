apiVersion: v1
kind: Service
metadata:
  {{- include "corelog.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # The nodes must find each other before any is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "corelog.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: admin, port: 9644}
