{{/* Refuses changes that would harm the running cluster. `lookup` finds nothing under `helm template`, where all of them pass. */}}
{{- define "vaultdb.checkCluster" -}}
{{- $name := include "vaultdb.name" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $cluster := dict "name" $name "namespace" .Release.Namespace "live" $live "replicas" (int .Values.replicas) }}
{{- if $live }}
  {{- include "vaultdb.checkShrink" $cluster }}
  {{- if ne (toString .Values.updateStrategy) "OnDelete" }}
    {{- include "vaultdb.checkQuorum" $cluster }}
  {{- end }}
{{- end }}
{{- if (.Values.restore).from }}
  {{- include "vaultdb.checkRestore" $cluster }}
{{- end }}
{{- end }}

{{/* Prints something if the pod is ready, and not being deleted. */}}
{{- define "vaultdb.isReady" -}}
{{- range dig "status" "conditions" list . }}
  {{- if and (eq .type "Ready") (eq .status "True") (not $.metadata.deletionTimestamp) }}yes{{ end }}
{{- end }}
{{- end }}

{{/* A member without a pod counts as a failed voter. The sign of a removed node is the error with which it exits. */}}
{{- define "vaultdb.checkShrink" -}}
{{- $members := list }}
{{- range untilStep .replicas (int .live.spec.replicas) 1 }}
  {{- $name := printf "%s-%d" $.name . }}
  {{- $pod := lookup "v1" "Pod" $.namespace $name }}
  {{- $isRemoved := dig "status" "containerStatuses" list $pod | toJson | contains "was removed from cluster" }}
  {{- if or (not $isRemoved) (include "vaultdb.isReady" $pod) }}
    {{- $members = append $members $name }}
  {{- end }}
{{- end }}
{{- with $members }}
  {{- fail (printf "replicas is %d, but these pods may still be members: %s. Run `vaultdb members remove` for each, and wait until it has exited. See docs/operate/kubernetes.md" $.replicas (join ", " .)) }}
{{- end }}
{{- end }}

{{/*
With podManagementPolicy Parallel, a rolling update deletes the last pod whatever state the others are in, and goes on once that is ready.
So it does no harm if that pod is the one that is down, as after a bad upgrade, or if there is no quorum to lose.
*/}}
{{- define "vaultdb.checkQuorum" -}}
{{- $down := list }}
{{- range until .replicas }}
  {{- $name := printf "%s-%d" $.name . }}
  {{- if not (include "vaultdb.isReady" (lookup "v1" "Pod" $.namespace $name)) }}
    {{- $down = append $down $name }}
  {{- end }}
{{- end }}
{{- if and (eq (len $down) (div .replicas 2)) (not (has (printf "%s-%d" .name (sub .replicas 1)) $down)) }}
  {{- fail (printf "an upgrade would stop another pod and take the quorum, because these are not ready: %s. Repair them first, or set updateStrategy=OnDelete and delete the pods yourself. See docs/operate/kubernetes.md" (join ", " $down)) }}
{{- end }}
{{- end }}

{{/* Only empty nodes restore, and only if no peer has a cluster: a pod that is still stopping would make them join the old one. */}}
{{- define "vaultdb.checkRestore" -}}
{{- if not (dig "spec" "template" dict .live | toJson | contains "--restore-from=") }}
  {{- $left := list }}
  {{- range until 5 }}
    {{- range $kind, $name := dict "Pod" (printf "%s-%d" $.name .) "PersistentVolumeClaim" (printf "data-%s-%d" $.name .) }}
      {{- if lookup "v1" $kind $.namespace $name }}
        {{- $left = append $left (printf "%s/%s" (lower $kind) $name) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- with $left }}
    {{- fail (printf "restore.from would have no effect while these exist: %s. See docs/operate/kubernetes.md" (join ", " .)) }}
  {{- end }}
{{- end }}
{{- end }}
