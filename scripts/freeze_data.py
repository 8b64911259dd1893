#!/usr/bin/env -S python3 -B
"""Writes the data directories, backups and archives of a new release to tests/releases/VERSION/, with that release's own binary.

Usage: scripts/freeze_data.py [--archives] VERSION [BINARY]

--archives writes only those. Without BINARY, scripts/previous-release.sh builds it. tests/releases/README.md describes the files.
"""

import base64
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import quote

sys.path.append(str(Path(__file__).resolve().parent / "lib"))

import checks
import command_lines
import programs
from endpoint import Endpoint
from nodes import Node, log_tail

ROOT = Path(__file__).resolve().parent.parent
# The data keeps these addresses, and the tests reserve them. No other program is likely to use this part of loopback.
HOST = "127.86.68.1"
HTTP_PORT, RAFT_PORT, ETCD_PORT, ETCD_PEER_PORT = 13860, 13870, 13880, 13890
# A standby follows the node with this number, which is a cluster of its own.
SOURCE = 9
# The secure clusters in tests/cluster have the same secret.
CLUSTER_SECRET = "0123456789abcdef0123456789abcdef"
WAIT_SECONDS_MAX = 60
CENTURY_SECONDS = 100 * 365 * 24 * 3600
ENTRIES_PER_SNAPSHOT = 100
# A transaction may not have this many operations by default.
LONG_TXN_OPS = 130
ARCHIVE_KEY = ROOT / "tests/releases/archive.key"
SETTINGS = {
    "VAULTDB_SNAPSHOT_LOGS_SINCE_LAST": str(ENTRIES_PER_SNAPSHOT),
    "VAULTDB_SNAPSHOT_LOGS_TO_KEEP": "10",
    "VAULTDB_WAL_SEGMENT_BYTES": "64KiB",
    "VAULTDB_BALLAST_BYTES": "0",
    # The cluster stores this one, as a setting that came from a flag.
    "VAULTDB_BACKUP_CHANGES_INTERVAL": "3s",
}

Json = dict[str, Any]


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def holds(condition: Callable[[], object]) -> bool:
    try:
        return bool(condition())
    except (OSError, KeyError, HTTPException):
        return False  # The node is still starting.


class Cluster:
    """Nodes of one release. Requests go to the node with the number `first`."""

    def __init__(self, binary: Path, directory: Path, first: int) -> None:
        self.binary = binary
        self.directory = directory
        self.first = first
        self.nodes: dict[int, Node] = {}
        self.env = dict(SETTINGS)
        self.authorization: dict[str, str] = {}
        # These have the secrets of tokens and the sessions of users, by the folder that they may read.
        self.secrets: dict[str, str] = {}
        self.sessions: dict[str, str] = {}
        (directory / "secret").write_text(CLUSTER_SECRET)
        (directory / "secret").chmod(0o600)

    def run(self, *args: str) -> str:
        return programs.output(self.binary, *args, cwd=self.directory, env=self.env).strip()

    def start(self, node: int, *flags: str) -> None:
        args = [*command_lines.native(f"node{node}", f"{HOST}:{HTTP_PORT + node}", f"{HOST}:{RAFT_PORT + node}"), *flags]
        args += ["-join", f"{HOST}:{HTTP_PORT + self.first}"] if node != self.first else []
        args += ["--etcd-addr", f"{HOST}:{ETCD_PORT + node}", "--zone", f"zone{node}", "--cluster-secret-file", "secret"]
        # The directory is relative, so that no file has a path of this machine.
        self.nodes[node] = Node([self.binary, *args, f"node{node}"], self.directory / f"node{node}.log", SETTINGS).start()
        self.nodes[node].wait_until(f"node{node} is ready", WAIT_SECONDS_MAX, lambda: holds(lambda: self.http(node).is_ready()))
        if node == self.first:
            self.env |= {"VAULTDB_TOKEN": self.run("token", "admin", f"node{node}"), "VAULTDB_TLS_CA": f"node{node}/ca.pem"}
            self.authorization = {"Authorization": f"Bearer {self.env['VAULTDB_TOKEN']}"}

    def start_with_etcd_flags(self, voters: int, program: list[str | Path], has_wal_dir: bool) -> None:
        members = ",".join(f"node{node}=http://{HOST}:{ETCD_PEER_PORT + node}" for node in range(voters))
        for node in range(voters):
            client, peer = (f"http://{HOST}:{port + node}" for port in [ETCD_PORT, ETCD_PEER_PORT])
            flags = [f"--name=node{node}", f"--data-dir=node{node}", f"--initial-cluster={members}"]
            flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
            flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--max-txn-ops={LONG_TXN_OPS}"]
            flags += [f"--wal-dir=wal{node}"] if has_wal_dir else []
            self.nodes[node] = Node([*program, *flags], self.directory / f"node{node}.log", SETTINGS).start()
        self.wait_for("all members serve", lambda: all(self.endpoint(ETCD_PORT + node).is_ready() for node in range(voters)))

    def stop(self, node: int, how: signal.Signals) -> None:
        self.nodes.pop(node).kill(how)

    def endpoint(self, port: int) -> Endpoint:
        authority = self.directory / f"node{self.first}/ca.pem"
        tls = ssl.create_default_context(cafile=authority) if authority.exists() else None
        return Endpoint(HOST, port, WAIT_SECONDS_MAX, tls, self.authorization)

    def http(self, node: int) -> Endpoint:
        return self.endpoint(HTTP_PORT + node)

    def send(self, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None, status: int = 200) -> bytes:
        found, answer = self.http(self.first).request(method, path, body, headers)
        if found != status:
            raise HTTPException(f"{method} {path}: {found} {answer!r}")
        return answer

    def call(self, method: str, path: str, body: Json | None = None) -> Any:
        return self.http(self.first).call(method, path, body)

    def etcd(self, method: str, **fields: object) -> Any:
        return self.endpoint(ETCD_PORT + self.first).call("POST", f"/v3/{method}", fields)

    def raft(self, field: str) -> list[int]:
        return [self.http(node).call("GET", "/status")["raft"][field] for node in self.nodes]

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        checks.wait_until(what, WAIT_SECONDS_MAX, lambda: holds(condition))

    def wait_applied(self) -> None:
        self.wait_for("all nodes have applied the log", lambda: len({*self.raft("applied"), *self.raft("last_log")}) == 1)


@contextmanager
def running(binary: Path, voters: int, first: int = 0) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(binary, Path(directory), first)
        try:
            for node in range(first, first + voters):
                cluster.start(node)
            yield cluster
        except Exception:
            print(*map(log_tail, cluster.directory.glob("*.log")), sep="\n", file=sys.stderr)
            raise
        finally:
            for node in list(cluster.nodes):
                cluster.stop(node, signal.SIGKILL)


def write_round(cluster: Cluster, name: str) -> None:
    """Uses each kind of write that the release has."""
    for key, value in [(b"text", "grün"), (b"empty", ""), (b"deleted", "x"), (b"\xff\x00", "key")]:
        cluster.send("PUT", f"/v1/kv/{name}/{quote(key)}", value.encode())
    cluster.send("PUT", f"/v1/kv/{name}/bytes", b"\x00\xfe\xff", {"If-None-Match": "*"})
    cluster.send("PUT", f"/v1/kv/{name}/bytes", b"refused", {"If-None-Match": "*"}, status=412)
    cluster.send("PUT", f"/v1/kv/{name}/once", b"once", {"Idempotency-Key": name})
    cluster.call("POST", "/key", {f"{name}/batch": "1", "overwritten": name})
    cluster.call("DELETE", f"/v1/kv/{name}/deleted")
    cluster.send("PUT", f"/v1/kv/{name}/leased?ttl={CENTURY_SECONDS}s", b"leased")
    cluster.call("DELETE", "/v1/leases/" + cluster.call("PUT", f"/v1/kv/{name}/revoked?ttl=1h")["lease"])
    cluster.call("DELETE", f"/v1/kv?prefix={name}/batch")
    for token in [name, f"{name}-revoked"]:
        cluster.secrets[token] = cluster.call("POST", "/v1/tokens", {"name": token, "read": [f"{name}/"]})["token"]
    cluster.call("DELETE", f"/v1/tokens/{name}-revoked")
    add_user(cluster, name)
    cluster.send("POST", f"/v1/incr/{name}/counter?by=5", headers={"Idempotency-Key": f"{name}/counter"})
    cluster.call("POST", "/v1/txn", {"then": [{"incr": {"key": f"{name}/counter", "by": -7}}]})
    cluster.call("POST", f"/v1/copy?key={name}/text&to={name}/copied")
    cluster.call("POST", f"/v1/move?key={name}/copied&to={name}/moved")
    cluster.call("POST", f"/v1/copy?key={name}/text&to={name}/source")
    cluster.send("POST", f"/v1/move?key={name}/source&to={name}/moved-once", headers={"Idempotency-Key": f"{name}/moved-once"})
    cluster.call("POST", f"/v1/incr/{name}/expiring?ttl={CENTURY_SECONDS}s")
    write_as_other_authors(cluster, name)
    # Credentials have no revision, so a key comes last: a restore to its revision has all of them.
    cluster.send("PUT", f"/v1/kv/{name}/large", b"large " * 50)


def write_as_other_authors(cluster: Cluster, name: str) -> None:
    """A token and a user write, and a lease expires."""
    token = cluster.call("POST", "/v1/tokens", {"name": f"{name}-writer", "write": [f"{name}/"]})["token"]
    for author, secret in [("token", token), ("user", cluster.sessions[name])]:
        cluster.send("PUT", f"/v1/kv/{name}/by-{author}", b"x", {"Authorization": f"Bearer {secret}"})
    cluster.send("PUT", f"/v1/kv/{name}/expired?ttl=2s", b"x")
    cluster.wait_for("the lease has expired", lambda: not cluster.call("GET", f"/v1/kv?prefix={name}/expired")["items"])


def add_quota(cluster: Cluster, name: str) -> None:
    """The quota of NAME/limited/ is used up. It is not part of a round, because an archive would get a full backup for each."""
    cluster.call("PUT", f"/v1/quotas?prefix={name}/limited/", {"keys_max": 1, "bytes_max": 1000})
    cluster.call("PUT", f"/v1/quotas?prefix={name}/removed/", {"keys_max": 1})
    cluster.call("DELETE", f"/v1/quotas?prefix={name}/removed/")
    cluster.send("PUT", f"/v1/kv/{name}/limited/accepted", b"x")
    cluster.send("PUT", f"/v1/kv/{name}/limited/refused", b"x", status=409)


def write_etcd_round(cluster: Cluster, name: str) -> None:
    """Uses only requests that etcd has, too."""
    cluster.authorization = {"Authorization": cluster.etcd("auth/authenticate", name="root", password="root")["token"]}
    for key, value in [(f"{name}/text", "grün"), (f"{name}/large", "large " * 50), (f"{name}/deleted", "x"), ("overwritten", name)]:
        cluster.etcd("kv/put", key=encode(key), value=encode(value))
    cluster.etcd("kv/deleterange", key=encode(f"{name}/deleted"))
    cluster.etcd("kv/put", key=encode(f"{name}/leased"), lease=cluster.etcd("lease/grant", TTL=CENTURY_SECONDS)["ID"])
    absent = {"key": encode(f"{name}/long"), "target": "VERSION", "version": 0}
    cluster.etcd("kv/txn", compare=[absent] * LONG_TXN_OPS, success=[{"request_put": {"key": absent["key"]}}])
    add_user(cluster, name)


def add_user(cluster: Cluster, name: str) -> None:
    """The user NAME-user has the password NAME, and may read and write the keys under NAME/."""
    cluster.etcd("auth/role/add", name=name)
    permission = {"permType": "READWRITE", "key": encode(f"{name}/"), "range_end": encode(f"{name}0")}
    cluster.etcd("auth/role/grant", name=name, perm=permission)
    cluster.etcd("auth/user/add", name=f"{name}-user", password=name)
    cluster.etcd("auth/user/grant", user=f"{name}-user", role=name)
    cluster.sessions[name] = cluster.etcd("auth/authenticate", name=f"{name}-user", password=name)["token"]


def fill(cluster: Cluster) -> None:
    """Leaves a snapshot that has a permanent learner, and a log after it that removes the learner."""

    def add_entry(size: int) -> None:
        """A write whose condition fails is in the log, but not in the history."""
        cluster.send("PUT", "/v1/kv/overwritten", b"x" * size, {"If-None-Match": "*"}, status=412)

    learner = len(cluster.nodes)
    cluster.start(learner, "--learner")
    add_quota(cluster, "snapshot")
    write_round(cluster, "snapshot")
    cluster.call("POST", "/v1/config", {"history_retention": "30d", "backup_interval": "12h", "backup_to": "off"})
    while cluster.raft("applied")[0] < ENTRIES_PER_SNAPSHOT:
        add_entry(1)
    cluster.wait_for("all nodes have purged their logs", lambda: all(cluster.raft("purged")))
    # The next change of the membership is in another segment.
    add_entry(40_000)
    cluster.stop(learner, signal.SIGTERM)
    cluster.call("DELETE", f"/v1/members/node{learner}")
    add_quota(cluster, "tail")
    write_round(cluster, "tail")
    cluster.call("POST", "/v1/config", {"backup_retention": "14d", "backup_interval": None})
    cluster.wait_applied()


def leases(cluster: Cluster) -> list[Json]:
    found = cluster.call("GET", "/v1/leases")["leases"]
    return [{field: value for field, value in lease.items() if field != "remaining_ms"} for lease in found]


def credentials(cluster: Cluster) -> Json:
    return {
        "tokens": cluster.call("GET", "/v1/tokens")["tokens"],
        "secrets": dict(cluster.secrets),
        "users": cluster.etcd("auth/user/list")["users"],
        "sessions": dict(cluster.sessions),
    }


def contents(cluster: Cluster) -> Json:
    listing = cluster.call("GET", "/v1/kv")
    members = cluster.call("GET", "/v1/members")["members"]
    lines = cluster.send("GET", f"/v1/watch?since=1&until={listing['revision']}").decode().splitlines()
    events = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: ")]
    return {
        "revision": listing["revision"],
        "members": [{"name": member["name"], "id": member["id"]} for member in members],
        # The addresses include those of the removed learner.
        "addresses": [f"{HOST}:{port + node}" for port in [HTTP_PORT, RAFT_PORT] for node in range(len(members) + 1)],
        "keys": listing["items"],
        "events": [event for event in events if "time_ms" in event],
        "log": cluster.call("GET", "/v1/log?limit=1000")["entries"],
        "leases": leases(cluster),
        "quotas": cluster.call("GET", "/v1/quotas")["quotas"],
        "settings": [setting for setting in cluster.call("GET", "/v1/config")["settings"] if setting["origin"] != "default"],
        **credentials(cluster),
    }


def write_json(found: Json, path: Path) -> None:
    def one_item_per_line(value: object) -> str:
        return "[\n  " + ",\n  ".join(map(json.dumps, value)) + "\n ]" if isinstance(value, list) else json.dumps(value)

    fields = ",\n".join(f' "{name}": {one_item_per_line(value)}' for name, value in found.items())
    path.with_suffix(".json").write_text("{\n" + fields + "\n}\n")


def pack(directory: Path, names: list[str], path: Path) -> None:
    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
        if entry.issym():
            # The link to a log in --wal-dir is absolute, and so has a path of this machine.
            entry.linkname = os.path.relpath(entry.linkname, (directory / entry.name).parent.resolve())
        # RocksDB's own log describes the machine.
        return None if Path(entry.name).name.startswith("LOG") else entry

    with tarfile.open(path.with_suffix(".tar.gz"), "w:gz", format=tarfile.GNU_FORMAT) as archive:
        for name in names:
            archive.add(directory / name, name, filter=anonymous)


def save(cluster: Cluster, voters: int, found: Json, path: Path) -> None:
    names = [f"{kind}{node}" for kind in ["node", "wal"] for node in range(voters)]
    pack(cluster.directory, [name for name in names if (cluster.directory / name).exists()], path)
    write_json(found, path)


def freeze_node(binary: Path, target: Path) -> None:
    with running(binary, 1) as cluster:
        fill(cluster)
        operator = cluster.call("POST", "/v1/tokens", {"name": "backups", "operator": True})["token"]
        found = contents(cluster)
        backups = {"node.backup": [], "node.sealed.backup": ["--token", operator], "node.db": ["--format", "etcd", "--insecure"]}
        for name, flags in backups.items():
            cluster.run("backup", "save", str(target / name), "--from", f"{HOST}:{HTTP_PORT}", *flags)
        cluster.stop(0, signal.SIGKILL)
        save(cluster, 1, found, target / "node")


def freeze_cluster(binary: Path, target: Path) -> None:
    with running(binary, 3) as cluster:
        fill(cluster)
        if cluster.call("GET", "/status")["cluster"]["leader"] != "node0":
            cluster.call("POST", "/v1/leader", {"name": "node0"})
        cluster.stop(2, signal.SIGKILL)
        write_round(cluster, "behind")
        found = contents(cluster)
        cluster.wait_applied()
        for node in [1, 0]:
            cluster.stop(node, signal.SIGTERM)
        save(cluster, 3, found, target / "cluster")


def freeze_standby(binary: Path, target: Path) -> None:
    """The first round of writes arrives as a copy, and the second as events."""
    with running(binary, 1, SOURCE) as source, running(binary, 1) as standby:
        write_round(source, "copied")
        token = source.call("POST", "/v1/tokens", {"name": "standby", "admin": True})["token"]
        address = f"{HOST}:{ETCD_PORT + SOURCE}"
        authority = (source.directory / source.env["VAULTDB_TLS_CA"]).read_text()
        order = {"from": [f"https://{address}"], "ca": authority, "user": "standby", "password": token, "with_credentials": True}
        standby.call("POST", "/v1/follow", order)
        standby.wait_for("the copy is complete", lambda: standby.call("GET", "/v1/kv"))
        write_round(source, "followed")
        standby.wait_for("it has the users", lambda: standby.call("GET", "/v1/users") == source.call("GET", "/v1/users"))
        listing = standby.call("GET", "/v1/kv")
        found = {"revision": listing["revision"], "members": [{"name": "node0"}], "addresses": [address], "keys": listing["items"]}
        standby.stop(0, signal.SIGKILL)
        save(standby, 1, found | credentials(source), target / "standby")


def freeze_etcd_mode(binary: Path, target: Path, voters: int, *creator: str | Path, has_wal_dir: bool = False) -> None:
    """The program `creator` creates the cluster, and `vaultdb etcd` continues in its directories. The last member is killed."""
    with running(binary, 0) as cluster:
        cluster.start_with_etcd_flags(voters, [*creator], has_wal_dir)
        cluster.etcd("auth/user/add", name="root", password="root")
        cluster.etcd("auth/user/grant", user="root", role="root")
        cluster.etcd("auth/enable")
        write_etcd_round(cluster, "founder")
        for node in range(voters):
            cluster.stop(node, signal.SIGTERM)
        # The sessions of etcd end with its process.
        cluster.authorization = {}
        cluster.sessions = {}
        cluster.start_with_etcd_flags(voters, [binary, "etcd"], has_wal_dir)
        write_etcd_round(cluster, "snapshot")
        for count in range(ENTRIES_PER_SNAPSHOT):
            cluster.etcd("kv/put", key=encode("counter"), value=encode(str(count)))
        cluster.wait_for("all members have a snapshot", lambda: len([*cluster.directory.rglob("META")]) >= voters)
        unstarted = f"{HOST}:{ETCD_PEER_PORT + voters}"
        cluster.etcd("cluster/member/add", peerURLs=[f"http://{unstarted}"], isLearner=True)
        write_etcd_round(cluster, "tail")
        listing = cluster.etcd("kv/range", key=encode("\0"), range_end=encode("\0"))
        found = {
            "revision": listing["header"]["revision"],
            "cluster_id": listing["header"]["cluster_id"],
            "members": cluster.etcd("cluster/member/list")["members"],
            "addresses": [unstarted],
            "keys": listing["kvs"],
            "users": cluster.etcd("auth/user/list")["users"],
            "sessions": cluster.sessions,
            "auth_revision": cluster.etcd("auth/status")["authRevision"],
        }
        cluster.stop(voters - 1, signal.SIGKILL)
        for node in range(voters - 1):
            cluster.stop(node, signal.SIGTERM)
        save(cluster, voters, found, target)


def freeze_archive(binary: Path, target: Path, *flags: str) -> None:
    """The first round of writes is in the full backup, and two are in segments. Then the disk is set back, which begins a second line."""
    moments: list[Json] = []
    with running(binary, 1) as cluster:

        def note_moment() -> None:
            listing = cluster.call("GET", "/v1/kv")
            revision = listing["revision"]
            cluster.wait_for("it is archived", lambda: cluster.call("GET", "/status")["backup"]["revision"] == revision)
            line = max(folder.parent.name for folder in cluster.directory.glob("archive/*/full"))
            moment = {"line": line, "revision": revision, "keys": listing["items"], "leases": leases(cluster)}
            moments.append(moment | cluster.call("GET", "/v1/quotas") | credentials(cluster))

        add_quota(cluster, "full")
        write_round(cluster, "full")
        cluster.stop(0, signal.SIGTERM)
        earlier_disk = shutil.copytree(cluster.directory / "node0", cluster.directory / "earlier")
        cluster.start(0, "--backup-to", "archive", *flags)
        note_moment()
        for name in ["first", "second"]:
            write_round(cluster, name)
            note_moment()
        cluster.stop(0, signal.SIGTERM)
        shutil.rmtree(cluster.directory / "node0")
        earlier_disk.rename(cluster.directory / "node0")
        cluster.secrets = {}
        cluster.sessions = {}
        cluster.start(0, "--backup-to", "archive", *flags)
        write_round(cluster, "set-back")
        note_moment()
        cluster.stop(0, signal.SIGTERM)
        shutil.copytree(cluster.directory / "archive", target, copy_function=shutil.copyfile)
    write_json({"moments": moments}, target)


def freeze_archives(binary: Path, target: Path) -> None:
    recipient = ARCHIVE_KEY.read_text().partition("# public key: ")[2].split()[0]
    for name, flags in [("plain", []), ("encrypted", ["--backup-recipient", recipient])]:
        if not (target / name).exists():
            freeze_archive(binary, target / name, *flags)


def build(version: str) -> Path:
    reason = subprocess.check_output([ROOT / "scripts/previous-release.sh", version], text=True)
    if reason:
        raise SystemExit(reason)
    commits = dict(line.split() for line in (ROOT / "scripts/releases.txt").read_text().splitlines() if not line.startswith("#"))
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "releases" / commits[version] / "vaultdb"


def main() -> None:
    args = [arg for arg in sys.argv[1:] if arg != "--archives"]
    if len(args) not in (1, 2) or args[0].startswith("-"):
        raise SystemExit(__doc__)
    version = args[0]
    binary = Path(args[1]).resolve() if len(args) == 2 else build(version)
    target = ROOT / "tests/releases" / version
    target.mkdir(parents=True, exist_ok=True)
    if "--archives" not in sys.argv:
        freeze_node(binary, target)
        freeze_cluster(binary, target)
        freeze_standby(binary, target)
        freeze_etcd_mode(binary, target / "etcd-founded", 3, binary, "etcd")
        freeze_etcd_mode(binary, target / "etcd-wal-dir", 3, binary, "etcd", has_wal_dir=True)
        etcd_release = subprocess.check_output([ROOT / "scripts/etcd-release.sh"], text=True).strip()
        freeze_etcd_mode(binary, target / "etcd-taken-over", 1, f"{etcd_release}/etcd")
    freeze_archives(binary, target / "archive")


if __name__ == "__main__":
    main()
