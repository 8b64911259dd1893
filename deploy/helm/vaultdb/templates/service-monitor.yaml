{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "vaultdb.name" . }}
  {{- include "vaultdb.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alerts and the dashboard in deploy/monitoring expect the job "vaultdb".
  jobLabel: app.kubernetes.io/name
  # One of the two services, so that each node is scraped once.
  selector:
    matchLabels:
      {{- include "vaultdb.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: https
      scheme: https
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ .Values.serviceMonitor.secret | quote }}, key: token}
      tlsConfig:
        serverName: {{ include "vaultdb.name" . }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ .Values.serviceMonitor.secret | quote }}, key: ca.pem}
{{- end }}
