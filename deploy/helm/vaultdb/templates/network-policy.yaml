{{- if ne (toString (.Values.networkPolicy).enabled) "false" }}
# Only members reach the Raft port. Outgoing connections, such as those to the archive, are not limited.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "vaultdb.name" . }}
  {{- include "vaultdb.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "vaultdb.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 11000
        - port: 2379
    - ports:
        - port: 12000
      from:
        - podSelector:
            matchLabels:
              {{- include "vaultdb.selector" . | nindent 14 }}
{{- end }}
