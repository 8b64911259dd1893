# TLS and access control are always on. docs/operate/kubernetes.md explains how to connect and operate.

# Replaces the name of all objects, which comes from that of the release.
fullnameOverride: ""
# Labels for all objects.
commonLabels: {}

image:
  # The published chart names the published image. Otherwise push the image to your registry, and enter its name there.
  repository: vaultdb
  # Empty: the version of the chart.
  tag: ""
  # sha256:...
  digest: ""
  # Empty: Kubernetes' default.
  pullPolicy: ""
  # Names of Secrets.
  pullSecrets: []

# 3 nodes survive the loss of one, 5 the loss of two. Helm refuses to reduce it until you have removed the two nodes from the cluster.
replicas: 3

# RollingUpdate: an upgrade restarts the pods one by one. Helm refuses it if that would take the quorum, because a pod is down.
# OnDelete: a pod changes only when you delete it.
updateStrategy: RollingUpdate

# The name of a Secret with the key `cluster-secret`. Empty: the chart creates one, and keeps it through upgrades and after
# `helm uninstall`. Set it if you use `helm template` or Argo CD: they cannot read the cluster, and would draw a new secret each time.
existingSecret: ""

clientCertificates:
  # The name of a Secret with the key `ca.crt`: a certificate authority (CA) of your own whose client certificates count.
  caSecret: ""
  # Whether each of these certificates may use all keys, as in an etcd without users.
  grantAll: false

# Lets pods sign in with the tokens of their service accounts, or with other JWTs (docs/operate/kubernetes.md).
jwt:
  # The name of a ConfigMap with the key `keys`: the issuer's public keys, as JWKS or PEM. A change needs no restart. Empty: off.
  keysConfigMap: ""
  # `kubectl get --raw /.well-known/openid-configuration` shows it. While the issuer changes its name, give a list with both.
  issuer: ""
  audience: vaultdb
  # The claim that names the user.
  userClaim: sub
  # Further issuers, each with a label and the four values above. Their users are named LABEL#SUBJECT. For example:
  # [{label: east, keysConfigMap: vaultdb-jwt-east, issuer: "https://east.example.org"}]
  otherIssuers: []

# The continuous backup (docs/operate/backup.md). `settings` takes backup_interval and backup_retention.
backup:
  # s3://bucket/prefix. Empty: off.
  to: ""
  # The name of a Secret whose keys become environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
  # A restore uses it, too. For the role of the machine, leave it empty and set backup_machine_credentials in `settings`.
  secret: ""
  # Public keys of age, for which the archive is encrypted. Empty: no encryption.
  recipients: []

# What a new cluster begins with (docs/operate/kubernetes.md). Helm refuses it while pods or volume claims of the old cluster exist.
restore:
  # s3://bucket/prefix, or a backup file in one of extraVolumes. Empty: nothing.
  from: ""
  # The name of a Secret with the key `backup.key`: the private key of an encrypted archive.
  identitySecret: ""
  # A revision or a time. Empty: the newest state.
  to: ""
  # Which timeline, if the archive has several.
  cluster: ""

# The request for each node.
cpu: 250m
# The request and the limit for each node, at least 256Mi. A node sizes its caches and queues to fit (docs/reference/limits.md).
# With 1Gi, it takes as many concurrent requests as it ever does.
memory: 1Gi
# Merged into the resources that these two give, such as `limits: {cpu: 2}`.
resources: {}

# The volume of each node. Kubernetes does not let an upgrade change these.
storage:
  size: 10Gi
  # Empty: the default storage class.
  className: ""

# DoNotSchedule: a pod waits rather than share a machine while another machine has none. ScheduleAnyway: it only prefers that.
spreadOverHosts: DoNotSchedule
# The same for zones. Empty: they do not matter. With DoNotSchedule, only machines with the label topology.kubernetes.io/zone are used.
spreadOverZones: ""
# Further ones.
topologySpreadConstraints: []
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# Replaces the default, which runs the node as user and group 10001.
podSecurityContext: {}

# The nodes do not use Kubernetes' API. An account can give them a role in a cloud.
serviceAccount:
  create: false
  # Empty: the name of the other objects if it is created, otherwise the namespace's default.
  name: ""
  annotations: {}

# Added to the container and the pod as they are.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
# Lets only members reach the Raft port.
networkPolicy:
  enabled: true
# The nodes listen on IPv6 as well as IPv4, and the Service has an address of each kind that the cluster has. Needed if IPv6 comes first.
ipv6: false

clusterDomain: cluster.local
# Other names by which clients reach the nodes, such as that of a load balancer.
allowedHosts: []
# Further settings (docs/reference/settings.md), such as `history_retention: 24h`. settings.txt lists their names.
settings: {}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The name of a Secret with the keys `ca.pem` and `token`. `vaultdb token create prometheus --monitor` prints the token.
  secret: ""
  interval: 15s
  # Those by which your Prometheus selects ServiceMonitors.
  labels: {}
