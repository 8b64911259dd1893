# TLS and access control are always on. docs/kubernetes.md explains how to connect and operate.

image:
  # Push the container image to your registry, and enter its name there.
  repository: vaultdb
  # Empty: the version of the chart.
  tag: ""
  # Names of Secrets.
  pullSecrets: []

# 3 nodes survive the loss of one, 5 the loss of two. Before you reduce it, remove the two nodes from the cluster.
replicas: 3

# The name of a Secret with the key `cluster-secret`. Empty: the chart creates one, and keeps it through upgrades and after
# `helm uninstall`. Set it if you use `helm template` or Argo CD: they cannot read the cluster, and would draw a new secret each time.
existingSecret: ""

clientCertificates:
  # The name of a Secret with the key `ca.crt`: an authority of your own whose client certificates count.
  caSecret: ""
  # Whether each of these certificates may use all keys, as in an etcd without users.
  grantAll: false

# The continuous backup (docs/continuous-backup.md). `settings` takes backup_interval and backup_retention.
backup:
  # s3://bucket/prefix. Empty: off.
  to: ""
  # The name of a Secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
  secret: ""
  # Public keys of age, for which the archive is encrypted. Empty: no encryption.
  recipients: []

# The request for each node.
cpu: 250m
# The request and the limit for each node, at least 256Mi. A node sizes its caches and queues to fit (docs/limits.md).
# With 1Gi, it takes as many concurrent requests as it ever does.
memory: 1Gi

# The volume of each node. Kubernetes does not let an upgrade change these.
storage:
  size: 10Gi
  # Empty: the default storage class.
  className: ""

# DoNotSchedule: a pod waits rather than share a machine while another machine has none. ScheduleAnyway: it only prefers that.
spreadOverHosts: DoNotSchedule
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

clusterDomain: cluster.local
# Other names by which clients reach the nodes, such as that of a load balancer.
allowedHosts: []
# Further settings (docs/settings.md), such as `history_retention: 24h`.
settings: {}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The name of a Secret with the keys `ca.pem` and `token`. The token needs the grant `operator`.
  secret: ""
  interval: 15s
  # Those by which your Prometheus selects ServiceMonitors.
  labels: {}
