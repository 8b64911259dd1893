{{/* Kubernetes appends 11 characters to the name of a StatefulSet, in a label that may have 63. */}}
{{- define "vaultdb.name" -}}
{{- $name := ternary .Release.Name (printf "%s-vaultdb" .Release.Name) (contains "vaultdb" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) -}}
{{- fail (printf "the name %q must begin with a letter, and have no dot and at most 52 characters: choose another release name" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "vaultdb.selector" -}}
app.kubernetes.io/name: vaultdb
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "vaultdb.labels" -}}
{{ include "vaultdb.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* It ends with the labels, so that a template can add some. */}}
{{- define "vaultdb.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "vaultdb.labels" . | nindent 2 }}
{{- end }}
