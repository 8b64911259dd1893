{{- if not .Values.existingSecret }}
{{- $name := include "vaultdb.name" . }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "cluster-secret" "" }}
# Nodes with another secret could not reach the running ones. So it stays the same, and outlives the release as the volumes do.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "vaultdb.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  cluster-secret: {{ $stored | default (randBytes 32 | b64enc) | quote }}
{{- end }}
