{{/* The rules for values that the schema cannot express, or not with a helpful error. */}}
{{- define "vaultdb.checkValues" -}}
{{- $known := .Files.Lines "settings.txt" }}
{{- range $setting, $_ := .Values.settings }}
  {{- if has (print "-" $setting) $known }}
    {{- fail (printf "settings.%s cannot be set: the chart sets it, or it does not work with the chart. See values.yaml" $setting) }}
  {{- else if not (has $setting $known) }}
    {{- fail (printf "settings.%s is not a setting: see docs/reference/settings.md" $setting) }}
  {{- end }}
{{- end }}

{{- $unit := regexFind "[MG]i?$" .Values.memory }}
{{- $bytes := mulf (trimSuffix $unit .Values.memory) (get (dict "M" 1e6 "G" 1e9 "Mi" 1048576 "Gi" 1073741824) $unit) }}
{{- if lt $bytes (mulf 256 1048576) }}
  {{- fail (printf "memory is %s, but a node needs at least 256Mi" .Values.memory) }}
{{- end }}

{{- $usesStore := or .Values.backup.to (hasPrefix "s3://" ((.Values.restore).from | default "")) }}
{{- $hasRole := eq (toString (.Values.settings).backup_machine_credentials) "true" }}
{{- if and $usesStore (not (or .Values.backup.secret $hasRole .Values.extraEnv .Values.extraEnvFrom)) }}
  {{- fail "object storage needs credentials: set backup.secret, or settings.backup_machine_credentials" }}
{{- else if and .Values.backup.secret (not $usesStore) }}
  {{- fail "backup.secret is not used: also set backup.to or restore.from" }}
{{- end }}
{{- end }}
