apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "gossamer.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1 # each task then has two of its three keepers
  selector:
    matchLabels:
      {{- include "gossamer.selector" . | nindent 6 }}
