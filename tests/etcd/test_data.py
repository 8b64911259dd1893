"""etcd's snapshots and data directories become VaultDB's data, and `backup save --format etcd` is the way back."""

import json
import pathlib
import random
import shutil
import signal
import subprocess
from typing import Any

import checks
import clusters
import pytest
from aetcd import rpc

import following
import servers

ETCDUTL = servers.ETCD_RELEASE / "etcdutl"
LEASES = {7: 600, -7: 700, 2**62: 800}
USERS = [
    "user add root:secret", "role add root", "user grant-role root root", "user add ada:horse", "user add cert --no-password",
    "role add app", "role grant-permission app readwrite app/ --prefix", "role grant-permission app read z --from-key",
    "role grant-permission app write one", "user grant-role ada app", "auth enable",
]
QUESTIONS = ["user list", "user get ada", "user get cert", "role list", "role get app"]


def data(cluster: clusters.Cluster) -> pathlib.Path:
    return pathlib.Path(cluster.directory, "node0")


def etcdctl(cluster: clusters.Cluster, line: str) -> str:
    if isinstance(cluster, servers.Secure):
        return servers.output(servers.ETCDCTL, "--endpoints", cluster.etcd_endpoint(0), "--cacert", cluster.authority(), *line.split())
    return servers.output(servers.ETCDCTL, "--endpoints", servers.url(cluster), *line.split())


def write(cluster: clusters.Cluster, seed: int) -> None:
    """Enough for a tree of three levels. The last revision has only a delete."""
    draw = random.Random(seed)
    for _ in range(30):
        keys = [b"\xff\0%d" % number for number in draw.sample(range(2_000), 100)]
        sizes = draw.choices([0, 300, 5_000, 100_000], [10, 80, 10, 0.2], k=len(keys))
        puts = [
            {"request_put": {"key": key, "value": draw.randbytes(size), "lease": draw.choice([0, 0, 7, -7])}}
            for key, size in zip(keys[10:], sizes, strict=False)
        ]
        deletes = [{"request_delete_range": {"key": key}} for key in keys[:10]]
        following.call(cluster, "Txn", rpc.TxnRequest(success=puts + deletes))
    following.put(cluster, b"last")
    following.call(cluster, "DeleteRange", rpc.DeleteRangeRequest(key=b"last"))


def state(cluster: clusters.Cluster) -> tuple[Any, ...]:
    leases = [following.call(cluster, "LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=lease, keys=True)) for lease in LEASES]
    return following.read(cluster), [(lease.grantedTTL, sorted(lease.keys)) for lease in leases]


def restore(source: pathlib.Path, target: pathlib.Path, *flags: str) -> subprocess.CompletedProcess[str]:
    return servers.run(servers.VAULTDB, "restore", source, "-id", "node0", "--bump-revision", "0", *flags, target)


def restore_vaultdb(node: clusters.Cluster, source: pathlib.Path, *flags: str) -> str:
    node.kill(0)
    shutil.rmtree(data(node))
    done = restore(source, data(node), "-haddr", node.endpoint(0), "-raddr", f"localhost:{node.peer_port}", *flags)
    assert done.returncode == 0, done.stderr
    following.restart(node)
    return done.stdout


def restore_etcd(etcd: clusters.Cluster, file: pathlib.Path, *flags: str) -> None:
    etcd.kill(0)
    shutil.rmtree(data(etcd))
    peer = f"http://127.0.0.1:{etcd.peer_port}"
    member = ["--name", "node0", "--initial-cluster", f"node0={peer}", "--initial-advertise-peer-urls", peer]
    servers.output(ETCDUTL, "snapshot", "restore", file, "--data-dir", data(etcd), *member, *flags)


def stop(etcd: clusters.Cluster) -> None:
    etcd.nodes[0].kill(signal.SIGTERM, servers.WAIT_SECONDS_MAX)


def test_keys_and_leases_move_in_and_back(etcd: clusters.Cluster, vaultdb: clusters.Cluster, tmp_path: pathlib.Path) -> None:
    for lease, ttl in LEASES.items():
        following.call(etcd, "LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=ttl))
    write(etcd, 1)
    revision = following.read(etcd).header.revision
    etcdctl(etcd, f"compact {revision - 10} --physical")
    etcdctl(etcd, f"snapshot save {tmp_path}/in.db")
    restore_vaultdb(vaultdb, tmp_path / "in.db")
    assert state(vaultdb) == state(etcd)
    write(vaultdb, 2)
    assert following.events(vaultdb, revision, revision) == [], "its events are missing, so it counts as compacted"
    assert following.events(vaultdb, revision + 1, revision + 1)

    expected, back = state(vaultdb), tmp_path / "back.db"
    revision = expected[0].header.revision
    servers.output(servers.VAULTDB, "backup", "save", "--format", "etcd", back, "--from", vaultdb.endpoint(0))
    assert json.loads(servers.output(ETCDUTL, "snapshot", "status", back, "-w", "json"))["revision"] == revision
    restore_etcd(etcd, back)
    following.restart(etcd)
    assert state(etcd) == expected
    assert following.events(etcd, revision - 1, revision) == []
    # bbolt must be able to change and shrink the trees.
    for cluster in (etcd, vaultdb):
        write(cluster, 3)
        following.call(cluster, "LeaseRevoke", rpc.LeaseRevokeRequest(ID=7))
        following.call(cluster, "DeleteRange", rpc.DeleteRangeRequest(key=b"\xff\x001", range_end=b"\xff\x009"))
    etcdctl(etcd, f"compact {following.read(etcd).header.revision} --physical")
    assert following.read(etcd).kvs == following.read(vaultdb).kvs
    stop(etcd)
    servers.output(ETCDUTL, "snapshot", "status", data(etcd) / "member/snap/db")


def test_users_move_in_and_back(etcd: clusters.Cluster, tmp_path: pathlib.Path) -> None:
    def answers(cluster: clusters.Cluster) -> list[str]:
        with pytest.raises(checks.Failed, match="permission denied"):
            etcdctl(cluster, "--user ada:horse put other 1")
        return [etcdctl(cluster, "--user ada:horse put app/a 1"), *(etcdctl(cluster, f"--user root:secret {line}") for line in QUESTIONS)]

    for line in USERS:
        etcdctl(etcd, line)
    expected, file = answers(etcd), tmp_path / "etcd.db"
    etcdctl(etcd, f"--user root:secret snapshot save {file}")
    assert "would let anyone in" in restore(file, tmp_path / "plain").stderr
    piped = servers.output("sh", "-c", 'cat "$1" | "$0" restore - -id n --insecure "$2"', servers.VAULTDB, file, tmp_path / "plain")
    assert "3 users, 2 roles" in piped
    with servers.vaultdb(servers.Secure) as node:
        assert "warning" not in restore_vaultdb(node, file, "--cluster-secret-file", f"{node.directory}/cluster-secret")
        assert answers(node) == expected
        operator = node.as_admin("token", "create", "job", "--operator")
        save = ["backup", "save", "--format", "etcd", str(file)]
        refused = servers.run(servers.VAULTDB, *save, "--from", node.endpoint(0), "--tls-ca", node.authority(), "--token", operator)
        assert refused.returncode == 1 and "an admin's token" in refused.stderr
        assert "auth: enabled\nomitted tokens: 1" in node.as_admin(*save)
    restore_etcd(etcd, file)
    etcd.restart(0)
    checks.wait_until("etcd runs", servers.WAIT_SECONDS_MAX, lambda: clusters.ask(etcd.url(0, "/version")))
    assert answers(etcd) == expected


def test_a_data_directory_is_used_only_if_its_database_has_everything(vaultdb: clusters.Cluster, tmp_path: pathlib.Path) -> None:
    def files() -> dict[pathlib.Path, int]:
        return {path: path.stat().st_mtime_ns for path in data(etcd).rglob("*")}

    # The database then gets a write only when etcd stops.
    with servers.etcd(ETCD_BACKEND_BATCH_INTERVAL="1h") as etcd:
        following.put(etcd, b"a", b"1")
        expected = following.read(etcd)
        assert "still running" in restore(data(etcd), tmp_path / "new").stderr
        etcd.kill(0)
        assert "may change data" in restore(data(etcd), tmp_path / "new").stderr
        following.restart(etcd)
        stop(etcd)
        before = files()
        refused = servers.run(servers.VAULTDB, "-id", "n", "-haddr", etcd.endpoint(0), "-raddr", etcd.endpoint(1), data(etcd))
        assert refused.returncode == 2 and "`vaultdb etcd`" in refused.stderr and "`vaultdb restore " in refused.stderr
        restore_vaultdb(vaultdb, data(etcd))
        assert following.read(vaultdb) == expected and files() == before

        shutil.copy(data(etcd) / "member/snap/db", tmp_path)
        restore_etcd(etcd, tmp_path / "db", "--skip-hash-check", "--bump-revision", "1000", "--mark-compacted")
        restore_vaultdb(vaultdb, data(etcd))
        expected.header.revision += 1000
        assert following.read(vaultdb) == expected
