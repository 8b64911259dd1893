"""Runs the loads for which scripts/build-pgo.sh optimizes. Code that none of them reaches is optimized for size."""

import subprocess

import clusters
import crowd
import loads
import script
import search

KEYS = 10_000
# Seconds of each load, and of its warm-up.
TIME = (2.0, 0.0)
# Lone writes and the load of Kubernetes matter most, but have low rates. They need longer for their code to count as hot.
LONG_TIME = (15.0, 0.0)
COMMAND_SECONDS_MAX = 300


def load_http(cluster: clusters.VaultDb) -> None:
    leader, everyone = cluster.endpoint(cluster.wait_leader()), ",".join(map(cluster.endpoint, range(cluster.size)))
    flags = ["--keys", str(KEYS), *cluster.sign_in()]
    loads.prefill(cluster, cluster.binary, KEYS)
    loads.vaultdb(cluster.binary, leader, 1, LONG_TIME, "put", flags)
    for operation in ("put", "get", "batch"):
        for endpoints, clients in ((leader, 64), (everyone, cluster.size)):
            loads.vaultdb(cluster.binary, endpoints, clients, TIME, operation, flags)
    loads.vaultdb(cluster.binary, everyone, 64, TIME, "get", [*flags, "--consistency", "stale"])


def load_etcd(cluster: clusters.Cluster, generator: str) -> None:
    endpoints = crowd.endpoints(cluster)
    loads.etcd(generator, endpoints, 64, TIME, cluster.size, "get", ["--prefill"])
    # Large values come last, because the other loads would read them.
    for load in sorted(crowd.LOADS.values(), key=lambda load: load.value_bytes):
        flags = ["--kind", load.kind, "--value-size", str(load.value_bytes)]
        loads.etcd(generator, endpoints, min(load.in_flight, 256), TIME, cluster.size, "crowd", flags)
    loads.etcd(generator, endpoints, 128, LONG_TIME, cluster.size, "scale", ["--nodes", "300", "--rate", "2000"])


def run_commands(node: clusters.Cluster) -> None:
    def run(*words: str) -> None:
        subprocess.run([node.binary, *words], stdout=subprocess.DEVNULL, timeout=COMMAND_SECONDS_MAX, check=True)

    backup = f"{node.directory}/backup"
    search.fill(node, 10 * KEYS)
    for command in (*search.READS, search.MOVE, "export", "du"):
        run(*command.split(), "--endpoints", node.endpoint(0))
    run("backup", "save", backup, "--endpoints", node.endpoint(0))
    run("restore", backup, "-id", "restored", f"{node.directory}/restored")


def main() -> None:
    args = script.Arguments(__doc__, "etcd-load").parse_all()
    for kind, nodes in ((clusters.VaultDb, 5), (clusters.SecureVaultDb, 3)):
        with kind(args.vaultdb, nodes, args.data) as cluster:
            load_http(cluster)
    with clusters.VaultDbAsEtcd(args.vaultdb, crowd.NODES, args.data) as cluster:
        load_etcd(cluster, args.etcd_load)
    with clusters.VaultDb(args.vaultdb, 1, args.data) as node:
        run_commands(node)


if __name__ == "__main__":
    script.run(main)
