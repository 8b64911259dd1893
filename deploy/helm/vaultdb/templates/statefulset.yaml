{{- $name := include "vaultdb.name" . }}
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
  selector:
    matchLabels:
      {{- include "vaultdb.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "vaultdb.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # A service called vaultdb-x would set variables VAULTDB_X_*, about which a node warns.
      enableServiceLinks: false
      # A node stops within 10 s.
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spreadOverHosts }}
          # Machines on which the pods may not run do not count.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "vaultdb.selector" . | nindent 14 }}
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
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          args:
            - --id=$(POD)
            - --haddr=0.0.0.0:11000
            - --raddr=0.0.0.0:12000
            - --etcd-addr=0.0.0.0:2379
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
            {{- with .Values.backup.to }}
            - {{ printf "--backup-to=%s" . | quote }}
            {{- end }}
            {{- range .Values.backup.recipients }}
            - --backup-recipient={{ . }}
            {{- end }}
          {{- with .Values.backup.secret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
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
              {{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
              value: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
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
          # A node sizes its caches and queues by the limit, so it requests all of it.
          resources:
            requests: {cpu: {{ .Values.cpu | quote }}, memory: {{ .Values.memory }}}
            limits: {memory: {{ .Values.memory }}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/vaultdb, readOnly: true}
            {{- if .Values.clientCertificates.caSecret }}
            - {name: client-ca, mountPath: /etc/vaultdb-clients, readOnly: true}
            {{- end }}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.existingSecret | default $name | quote }}, defaultMode: 0440}
        {{- with .Values.clientCertificates.caSecret }}
        # The Secret may also have the authority's key, which stays out of the pod.
        - name: client-ca
          secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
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
