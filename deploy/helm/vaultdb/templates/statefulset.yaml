{{- /* `helm upgrade --reuse-values` gives no defaults to values that the earlier chart lacked, so any value may be missing. */}}
{{- include "vaultdb.checkValues" . }}
{{- include "vaultdb.checkCluster" . }}
{{- $name := include "vaultdb.name" . }}
{{- $any := ternary "[::]" "0.0.0.0" (.Values.ipv6 | default false) }}
{{- $restore := .Values.restore | default dict }}
{{- $jwt := .Values.jwt | default dict }}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d.$(DOMAIN):11000" $name .) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "vaultdb.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # The first pod cannot become ready before the others have started.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  updateStrategy:
    {{- if eq (toString .Values.updateStrategy) "OnDelete" }}
    type: OnDelete
    rollingUpdate: null
    {{- else }}
    type: RollingUpdate
    rollingUpdate: {partition: 0}
    {{- end }}
  selector:
    matchLabels:
      {{- include "vaultdb.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "vaultdb.selector" . | nindent 8 }}
        {{- with merge dict (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- with include "vaultdb.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      # A service called vaultdb-x would set variables VAULTDB_X_*, about which a node warns.
      enableServiceLinks: false
      # A node stops within 10 s after preStop.
      terminationGracePeriodSeconds: 15
      securityContext:
        {{- with .Values.podSecurityContext }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        {{- end }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "kubernetes.io/hostname" .Values.spreadOverHosts "topology.kubernetes.io/zone" .Values.spreadOverZones }}
        {{- if $rule }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $rule }}
          # Machines on which the pods may not run do not count.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "vaultdb.selector" $ | nindent 14 }}
        {{- end }}
        {{- end }}
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      containers:
        - name: vaultdb
          {{- with .Values.image }}
          image: {{ list (printf "%s:%s" .repository (.tag | default $.Chart.AppVersion)) .digest | compact | join "@" | quote }}
          {{- with .pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          {{- end }}
          args:
            - --id=$(POD)
            - --haddr={{ $any }}:11000
            - --raddr={{ $any }}:12000
            - --etcd-addr={{ $any }}:2379
            - --advertise-haddr=$(POD).$(DOMAIN):11000
            - --advertise-raddr=$(POD).$(DOMAIN):12000
            - --advertise-etcd-addr=$(POD).$(DOMAIN):2379
            # A node with an empty volume joins the cluster of these peers. They form one only if all of them are empty.
            - --bootstrap-expect={{ .Values.replicas }}
            - --peers={{ join "," $peers }}
            - --cluster-secret-file=/etc/vaultdb/cluster-secret
            - --allowed-host={{ $name }}
            - --allowed-host={{ $name }}.$(NAMESPACE)
            - --allowed-host={{ $name }}.$(NAMESPACE).svc
            - --allowed-host={{ $name }}.$(NAMESPACE).svc.{{ .Values.clusterDomain }}
            {{- range .Values.allowedHosts }}
            - {{ printf "--allowed-host=%s" . | quote }}
            {{- end }}
            {{- if .Values.clientCertificates.caSecret }}
            - --tls-client-ca=/etc/vaultdb-clients/ca.crt
            {{- end }}
            {{- if .Values.clientCertificates.grantAll }}
            - --client-cert-grants=all
            {{- end }}
            {{- if $jwt.keysConfigMap }}
            - --jwt-keys=/etc/vaultdb-jwt/keys
            {{- range toStrings $jwt.issuer }}
            - {{ printf "--jwt-issuer=%s" . | quote }}
            {{- end }}
            - {{ printf "--jwt-audience=%s" ($jwt.audience | default "vaultdb") | quote }}
            - {{ printf "--jwt-user-claim=%s" ($jwt.userClaim | default "sub") | quote }}
            {{- end }}
            {{- range $jwt.otherIssuers }}
            {{- $keys := printf "label=%s,keys=/etc/vaultdb-jwt-%s/keys" .label .label }}
            {{- $claims := printf "audience=%s,user_claim=%s" (.audience | default "vaultdb") (.userClaim | default "sub") }}
            - {{ printf "--jwt-other-issuer=%s,issuer=%s,%s" $keys (toStrings .issuer | join ",issuer=") $claims | quote }}
            {{- end }}
            {{- with .Values.backup.to }}
            - {{ printf "--backup-to=%s" . | quote }}
            {{- end }}
            {{- range .Values.backup.recipients }}
            - --backup-recipient={{ . }}
            {{- end }}
            {{- range $flag := list "from" "to" "cluster" }}
            {{- with get $restore $flag }}
            - {{ printf "--restore-%s=%s" $flag (include "vaultdb.text" .) | quote }}
            {{- end }}
            {{- end }}
            {{- if $restore.identitySecret }}
            - --restore-identity=/etc/vaultdb-restore/backup.key
            {{- end }}
          {{- if or .Values.backup.secret .Values.extraEnvFrom }}
          envFrom:
            {{- with .Values.backup.secret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
            {{- with .Values.extraEnvFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- end }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: {{ $name }}-peers.$(NAMESPACE).svc
            # The volume itself belongs to root, so the node creates a private directory in it.
            - name: VAULTDB_DATA_DIR
              value: /data/node
            {{- range $setting, $value := .Values.settings }}
            - name: VAULTDB_{{ upper $setting }}
              value: {{ include "vaultdb.text" $value | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: https, containerPort: 11000}
            - {name: etcd, containerPort: 2379}
            - {name: raft, containerPort: 12000}
          # /livez passes while a node waits for the others or has no quorum, so Kubernetes does not restart it then.
          startupProbe:
            httpGet: {scheme: HTTPS, port: https, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 60
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 6
          # A rolling update continues only when the restarted node votes and has caught up.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /readyz}
            periodSeconds: 3
            timeoutSeconds: 3
          # The node serves on until every machine has taken it out of the Service.
          lifecycle:
            preStop:
              exec: {command: [sleep, "3"]}
          # The pod's status then says why a node has exited, for example because it was removed.
          terminationMessagePolicy: FallbackToLogsOnError
          # A node sizes its caches and queues by the limit, so it requests all of it.
          resources:
            {{- $requests := dict "cpu" (toString .Values.cpu) "memory" .Values.memory }}
            {{- $resources := dict "requests" $requests "limits" (dict "memory" .Values.memory) }}
            {{- mergeOverwrite $resources (.Values.resources | default dict) | toYaml | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/vaultdb, readOnly: true}
            {{- if not (regexMatch `"mountPath":"/tmp/?"` (toJson .Values.extraVolumeMounts)) }}
            - {name: vaultdb-tmp, mountPath: /tmp}
            {{- end }}
            {{- if .Values.clientCertificates.caSecret }}
            - {name: client-ca, mountPath: /etc/vaultdb-clients, readOnly: true}
            {{- end }}
            {{- if $restore.identitySecret }}
            - {name: restore, mountPath: /etc/vaultdb-restore, readOnly: true}
            {{- end }}
            {{- if $jwt.keysConfigMap }}
            - {name: jwt-keys, mountPath: /etc/vaultdb-jwt, readOnly: true}
            {{- end }}
            {{- range $number, $issuer := $jwt.otherIssuers }}
            - {name: jwt-keys-{{ $number }}, mountPath: /etc/vaultdb-jwt-{{ $issuer.label }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.existingSecret | default $name | quote }}, defaultMode: 0440}
        # Commands such as `vaultdb undo` need temporary files, and the root is read-only.
        - name: vaultdb-tmp
          emptyDir: {}
        {{- with .Values.clientCertificates.caSecret }}
        # The Secret may also have the CA's key, which stays out of the pod.
        - name: client-ca
          secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- with $restore.identitySecret }}
        - name: restore
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- /* The keys for JWTs are optional, so that a missing ConfigMap keeps no member from its cluster. */}}
        {{- with $jwt.keysConfigMap }}
        - name: jwt-keys
          configMap: {name: {{ quote . }}, items: [{key: keys, path: keys}], optional: true}
        {{- end }}
        {{- range $number, $issuer := $jwt.otherIssuers }}
        - name: jwt-keys-{{ $number }}
          configMap: {name: {{ quote $issuer.keysConfigMap }}, items: [{key: keys, path: keys}], optional: true}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
