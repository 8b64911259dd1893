# For clients: only nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "vaultdb.name" . }}
  {{- include "vaultdb.metadata" . | nindent 2 }}
  {{- with (.Values.service).annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  {{- if .Values.ipv6 }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  selector:
    {{- include "vaultdb.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 11000, targetPort: https}
    - {name: etcd, port: 2379, targetPort: etcd}
---
# Gives each pod a name that stays when its IP address changes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "vaultdb.name" . }}-peers
  {{- include "vaultdb.metadata" . | nindent 2 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "vaultdb.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 11000, targetPort: https}
    - {name: etcd, port: 2379, targetPort: etcd}
    - {name: raft, port: 12000, targetPort: raft}
