# A cluster of five nodes, with HTTP on ports 11000 to 11004 of localhost, and the etcd API on 2379 to 2383.
#
#   docker compose up -d        (or docker-compose up -d)
#   curl -XPOST localhost:11000/key -d '{"user1": "batman"}'
#   curl localhost:11004/key/user1
#
# To use other ports, set the environment variables HTTP_PORT_0 to HTTP_PORT_4 and ETCD_PORT_0 to ETCD_PORT_4.
# Requires docker-compose 1.27 or later. See docs/operate/compose.md for lost volumes, backups and upgrades.
#
# This cluster has no encryption and no access tokens. For production, use docker-compose.secure.yml.

x-node: &node
  image: ${COMPOSE_IMAGE:-vaultdb:local}
  # The image is built locally by node0.
  pull_policy: never
  restart: unless-stopped
  environment:
    # Like --insecure: the nodes accept everyone who can connect. Those are the containers of the network below, which has no
    # others, and programs on this machine, since the ports are published on 127.0.0.1 only.
    VAULTDB_INSECURE: "true"
    VAULTDB_HADDR: 0.0.0.0:11000
    VAULTDB_RADDR: 0.0.0.0:12000
    VAULTDB_ETCD_ADDR: 0.0.0.0:2379
    # A new cluster forms only if all five volumes are empty. Otherwise a node with an empty volume joins the others.
    VAULTDB_BOOTSTRAP_EXPECT: "5"
    VAULTDB_PEERS: node0:11000,node1:11000,node2:11000,node3:11000,node4:11000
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
    test: ["CMD", "vaultdb", "probe", "--url", "http://localhost:11000/readyz"]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 10s

services:
  node0:
    <<: *node
    build: {context: ., args: {PROFILE: thin}}
    command: ["-id", "node0", "--advertise-haddr", "node0:11000", "--advertise-raddr", "node0:12000",
              "--advertise-etcd-addr", "node0:2379", "/data"]
    ports: ["127.0.0.1:${HTTP_PORT_0:-11000}:11000", "127.0.0.1:${ETCD_PORT_0:-2379}:2379"]
    volumes: ["node0:/data"]

  node1:
    <<: *node
    depends_on: [node0]
    command: ["-id", "node1", "--advertise-haddr", "node1:11000", "--advertise-raddr", "node1:12000",
              "--advertise-etcd-addr", "node1:2379", "/data"]
    ports: ["127.0.0.1:${HTTP_PORT_1:-11001}:11000", "127.0.0.1:${ETCD_PORT_1:-2380}:2379"]
    volumes: ["node1:/data"]

  node2:
    <<: *node
    depends_on: [node0]
    command: ["-id", "node2", "--advertise-haddr", "node2:11000", "--advertise-raddr", "node2:12000",
              "--advertise-etcd-addr", "node2:2379", "/data"]
    ports: ["127.0.0.1:${HTTP_PORT_2:-11002}:11000", "127.0.0.1:${ETCD_PORT_2:-2381}:2379"]
    volumes: ["node2:/data"]

  node3:
    <<: *node
    depends_on: [node0]
    command: ["-id", "node3", "--advertise-haddr", "node3:11000", "--advertise-raddr", "node3:12000",
              "--advertise-etcd-addr", "node3:2379", "/data"]
    ports: ["127.0.0.1:${HTTP_PORT_3:-11003}:11000", "127.0.0.1:${ETCD_PORT_3:-2382}:2379"]
    volumes: ["node3:/data"]

  node4:
    <<: *node
    depends_on: [node0]
    command: ["-id", "node4", "--advertise-haddr", "node4:11000", "--advertise-raddr", "node4:12000",
              "--advertise-etcd-addr", "node4:2379", "/data"]
    ports: ["127.0.0.1:${HTTP_PORT_4:-11004}:11000", "127.0.0.1:${ETCD_PORT_4:-2383}:2379"]
    volumes: ["node4:/data"]

networks:
  cluster:

volumes:
  node0:
  node1:
  node2:
  node3:
  node4:
