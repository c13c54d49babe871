apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "corelog.metadata" . | nindent 2 }}
spec:
  # A pod is available only once it is in sync.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "corelog.selector" . | nindent 6 }}
