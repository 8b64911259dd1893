{{/* Kubernetes appends 11 characters to the name of a StatefulSet, in a label that may have 63. */}}
{{- define "vaultdb.name" -}}
{{- $name := ternary .Release.Name (printf "%s-vaultdb" .Release.Name) (contains "vaultdb" .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) -}}
{{- fail (printf "the name %q must begin with a letter, and have no dot and at most 52 characters: choose another release name or fullnameOverride" $name) -}}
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
{{- /* Flux appends "+" and a hash to the version, which a label cannot hold. */}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "vaultdb.serviceAccount" -}}
{{- with .Values.serviceAccount }}
{{- if .name }}{{ .name }}{{ else if .create }}{{ include "vaultdb.name" $ }}{{ end }}
{{- end }}
{{- end }}

{{/* Helm reads numbers as floats, and would print a million as 1e+06. */}}
{{- define "vaultdb.text" -}}
{{- ternary (int64 .) . (kindIs "float64" .) -}}
{{- end }}

{{/* It ends with the labels, so that a template can add some. */}}
{{- define "vaultdb.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "vaultdb.labels" . | nindent 2 }}
{{- end }}
