# A cluster of three nodes with TLS and access tokens. It needs the secret "vaultdb" and your image: see docs/operate/kubernetes.md.
# It equals the defaults of the chart in deploy/helm, which a test checks.

# For clients: only nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: vaultdb
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: vaultdb
  ports:
    - {name: https, port: 11000, targetPort: https}
    - {name: etcd, port: 2379, targetPort: etcd}
---
# Gives each pod a name that stays when its IP address changes.
apiVersion: v1
kind: Service
metadata:
  name: vaultdb-peers
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: vaultdb
  ports:
    - {name: https, port: 11000, targetPort: https}
    - {name: etcd, port: 2379, targetPort: etcd}
    - {name: raft, port: 12000, targetPort: raft}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vaultdb
spec:
  serviceName: vaultdb-peers
  replicas: 3
  # The first pod cannot become ready before the others have started.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {partition: 0}
  selector:
    matchLabels:
      app.kubernetes.io/name: vaultdb
  template:
    metadata:
      labels:
        app.kubernetes.io/name: vaultdb
    spec:
      automountServiceAccountToken: false
      # A service called vaultdb-x would set variables VAULTDB_X_*, about which a node warns.
      enableServiceLinks: false
      # A node stops within 10 s after preStop.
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
          whenUnsatisfiable: DoNotSchedule
          # Machines on which the pods may not run do not count.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: vaultdb
      containers:
        - name: vaultdb
          image: vaultdb:local
          args:
            - --id=$(POD)
            - --haddr=0.0.0.0:11000
            - --raddr=0.0.0.0:12000
            - --etcd-addr=0.0.0.0:2379
            - --advertise-haddr=$(POD).$(DOMAIN):11000
            - --advertise-raddr=$(POD).$(DOMAIN):12000
            - --advertise-etcd-addr=$(POD).$(DOMAIN):2379
            # A node with an empty volume joins the cluster of these peers. They form one only if all three are empty.
            - --bootstrap-expect=3
            - --peers=vaultdb-0.$(DOMAIN):11000,vaultdb-1.$(DOMAIN):11000,vaultdb-2.$(DOMAIN):11000
            - --cluster-secret-file=/etc/vaultdb/cluster-secret
            - --allowed-host=vaultdb
            - --allowed-host=vaultdb.$(NAMESPACE)
            - --allowed-host=vaultdb.$(NAMESPACE).svc
            - --allowed-host=vaultdb.$(NAMESPACE).svc.cluster.local
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: vaultdb-peers.$(NAMESPACE).svc
            # The volume itself belongs to root, so the node creates a private directory in it.
            - name: VAULTDB_DATA_DIR
              value: /data/node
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
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/vaultdb, readOnly: true}
            - {name: vaultdb-tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret: {secretName: vaultdb, defaultMode: 0440}
        # Commands such as `vaultdb undo` need temporary files, and the root is read-only.
        - name: vaultdb-tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# Draining machines must leave a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: vaultdb
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: vaultdb
---
# Only members reach the Raft port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: vaultdb
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: vaultdb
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
              app.kubernetes.io/name: vaultdb
