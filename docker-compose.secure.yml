# A cluster of three nodes with TLS and access tokens, for production. HTTPS is on ports 11000 to 11002, the etcd API on
# 2379 to 2381.
#
#   (umask 077; openssl rand -base64 32 > cluster-secret) && sudo chown 10001 cluster-secret
#   docker compose -f docker-compose.secure.yml up -d
#   docker compose -f docker-compose.secure.yml exec node0 cat /data/ca.pem > ca.pem
#   TOKEN="$(docker compose -f docker-compose.secure.yml exec -T node0 vaultdb token admin /data)"
#   curl --cacert ca.pem -H "Authorization: Bearer $TOKEN" https://localhost:11000/status
#
# The token is valid for 24 hours. Keep cluster-secret safe: whoever knows it controls the cluster. See docs/operate/security.md.

x-node: &node
  image: ${COMPOSE_IMAGE:-vaultdb:local}
  # The image is built locally by node0.
  pull_policy: never
  restart: unless-stopped
  environment:
    VAULTDB_HADDR: 0.0.0.0:11000
    VAULTDB_RADDR: 0.0.0.0:12000
    VAULTDB_ETCD_ADDR: 0.0.0.0:2379
    VAULTDB_BOOTSTRAP_EXPECT: "3"
    VAULTDB_PEERS: node0:11000,node1:11000,node2:11000
    VAULTDB_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret
    # For a continuous backup (docs/operate/backup.md), enable these lines, and set the variables in the file .env.
    #VAULTDB_BACKUP_TO: s3://bucket/prefix
    #VAULTDB_BACKUP_RECIPIENT: ${BACKUP_RECIPIENT:?a public key of age}
    #AWS_REGION: ${AWS_REGION:?}
    #AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:?}
    #AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:?}
  secrets:
    - cluster_secret
  user: "10001:10001"
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  # A node stops within 10 s.
  stop_grace_period: 15s
  networks:
    - cluster
  healthcheck:
    test: ["CMD", "vaultdb", "probe", "--url", "https://localhost:11000/readyz"]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 10s

services:
  node0:
    <<: *node
    build: .
    command: ["-id", "node0", "--advertise-haddr", "node0:11000", "--advertise-raddr", "node0:12000",
              "--advertise-etcd-addr", "node0:2379"]
    ports: ["${HTTP_PORT_0:-11000}:11000", "${ETCD_PORT_0:-2379}:2379"]
    volumes: ["node0:/data"]

  node1:
    <<: *node
    depends_on: [node0]
    command: ["-id", "node1", "--advertise-haddr", "node1:11000", "--advertise-raddr", "node1:12000",
              "--advertise-etcd-addr", "node1:2379"]
    ports: ["${HTTP_PORT_1:-11001}:11000", "${ETCD_PORT_1:-2380}:2379"]
    volumes: ["node1:/data"]

  node2:
    <<: *node
    depends_on: [node0]
    command: ["-id", "node2", "--advertise-haddr", "node2:11000", "--advertise-raddr", "node2:12000",
              "--advertise-etcd-addr", "node2:2379"]
    ports: ["${HTTP_PORT_2:-11002}:11000", "${ETCD_PORT_2:-2381}:2379"]
    volumes: ["node2:/data"]

secrets:
  cluster_secret:
    file: ${CLUSTER_SECRET_FILE:-./cluster-secret}

networks:
  cluster:

volumes:
  node0:
  node1:
  node2:
