# Draining machines must leave a majority. Five nodes then also survive a failure meanwhile.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "vaultdb.name" . }}
  {{- include "vaultdb.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "vaultdb.selector" . | nindent 6 }}
