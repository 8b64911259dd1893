"""Gives a node in native mode or in etcd mode a disk, a machine and a memory limit of its own, on which a test can inject faults.

Ports are fixed and disks are mounted, so the caller needs private namespaces for its network and its mounts.
"""

import abc
import base64
import json
import re
import shutil
import signal
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import cgroups
import command_lines
import programs
from disks import Disk
from endpoint import Endpoint, Headers
from networks import Network
from nodes import Node

HTTP_PORT = 11000
RAFT_PORT = 12000
ETCD_PORT = 13000
COMMAND_SECONDS_MAX = 120
PAGE_SECONDS_MAX = 20


@dataclass
class Site:
    """What all nodes of a test share. Change it before the first node is created."""

    binary: str
    mode: str
    # The logs and the disks are in this folder.
    folder: Path
    fault_library: Path
    # Without this group, a memory limit is only the node's budget, and the kernel does not enforce it.
    memory_group: Path | None
    memory_mib: int | None = None
    disk_mib: int = 512
    has_ext4: bool = False
    # Without a network, the nodes share the loopback interface.
    network: Network | None = None
    # A node that listens on a host name needs the name server to start.
    listens_on_names: bool = True
    # Only a node in etcd mode can do without the HTTP API. That port then serves etcd's metrics and probes.
    has_http: bool = True
    settings: dict[str, str] = field(default_factory=dict)
    request_seconds_max: float = 3

    def node(self, name: str, number: int) -> "SiteNode":
        return EtcdNode(self, name, number) if self.mode == "etcd" else NativeNode(self, name, number)


class Item(NamedTuple):
    value: bytes
    lease: str | None = None


def parse_items(items: Iterable[Any]) -> dict[str, Item]:
    found = {}
    for item in items:
        value = item["value"].encode() if "value" in item else base64.b64decode(item["value_base64"])
        found[item["key"]] = Item(value, item.get("lease"))
    return found


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


class SiteNode(Node, abc.ABC):
    # A removed member exits with this code.
    removed_exit_code: int

    def __init__(self, site: Site, name: str, number: int) -> None:
        # Each start builds the command from the flags of that time.
        super().__init__([], site.folder / f"{name}.log")
        self.log.touch()
        self.site = site
        self.host = f"{name}.test" if site.network else "localhost"
        self.machine = site.network.plug_in(self.host) if site.network else None
        shift = 0 if site.network else number
        self.http_port = HTTP_PORT + shift
        self.raft_port = RAFT_PORT + shift
        self.etcd_port = ETCD_PORT + shift
        self.address = f"{self.host}:{self.http_port}"
        # The cluster lists the node under this name.
        self.member_name = name
        self.disk = Disk(site.folder / "disks" / name, site.disk_mib, site.has_ext4)
        self.data = self.disk.path / "data"
        self.binary = site.binary
        self.usual_flags: list[str] = []
        self.settings = site.settings | {"LD_PRELOAD": str(site.fault_library), "HUNG_DISK": str(self.disk.hang_marker)}
        self.memory_prefix: list[str] = []
        if site.memory_mib and site.memory_group:
            self.memory_prefix = cgroups.limit_memory(site.memory_group / f"{site.folder.name}-{name}", site.memory_mib)
        elif site.memory_mib:
            self.settings["VAULTDB_MEMORY_BYTES_MAX"] = f"{site.memory_mib}MiB"
        # This is False while the test has the node stopped. It stays True if the node exits by itself.
        self.is_switched_on = False

    # What the modes do differently.

    @abc.abstractmethod
    def arguments(self, flags: Sequence[str]) -> list[str]:
        """Returns all arguments of the program."""

    @abc.abstractmethod
    def bootstrap_flags(self, voters: Sequence["SiteNode"]) -> list[str]:
        """Returns the flags with which these nodes form a cluster together."""

    @abc.abstractmethod
    def join_flags(self, through: "SiteNode", is_learner: bool = False) -> list[str]:
        """Returns the flags with which the node joins the cluster of another one."""

    @abc.abstractmethod
    def announce(self, through: "SiteNode", is_learner: bool = False) -> bool:
        """Makes one attempt at what an operator must do before the node can join. Returns whether that is done."""

    @abc.abstractmethod
    def restore(self, backup: Path) -> None:
        """Makes the next start that of a new cluster with the keys of the backup."""

    @property
    def files(self) -> Path:
        """The identity, the log and the store are in this folder."""
        return self.data

    def all_settings(self) -> dict[str, str]:
        return self.settings

    # The process.

    @property
    def ip(self) -> str:
        return self.machine.address if self.machine else "127.0.0.1"

    def command_line(self, *arguments: object) -> list[str]:
        on_machine = self.machine.prefix if self.machine else []
        command = [*on_machine, *self.memory_prefix, self.binary, *map(str, arguments)]
        # A node gets no PATH.
        command[0] = shutil.which(command[0]) or command[0]
        return command

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Runs a command of vaultdb with the machine, the memory limit and the settings of the node."""
        environment = programs.environment(self.site.folder) | self.settings
        return programs.run(*self.command_line(*arguments), timeout=COMMAND_SECONDS_MAX, env=environment)

    def switch_on(self, flags: Sequence[str] | None = None) -> None:
        """Without `flags`, the node gets its usual ones. If it exits by itself, `start` repeats this start."""
        self.command = self.command_line(*self.arguments(self.usual_flags if flags is None else flags))
        self.variables = dict(self.all_settings())
        self.start()
        self.is_switched_on = True

    def switch_off(self, is_clean: bool = False) -> bool:
        """Returns whether the node has flushed its data. With a hung disk, it cannot."""
        if not self.is_switched_on:
            return False
        # This comes first, so that another thread does not take the exit for one of the node's own.
        self.is_switched_on = False
        self.kill(signal.SIGTERM if is_clean and not self.disk.is_hung else signal.SIGKILL)
        return self.exit_code() == 0

    def own_exit_code(self) -> int | None:
        """Returns None unless the node has exited by itself."""
        process = self.process
        code = self.exit_code()
        # Another thread may have switched the node off, and on again, in the meantime.
        return code if self.is_switched_on and process is self.process else None

    def wipe(self) -> None:
        shutil.rmtree(self.data, ignore_errors=True)

    def move_to_new_machine(self) -> None:
        assert self.site.network, "the nodes share one machine"
        self.machine = self.site.network.plug_in(self.host)

    # Requests. With a `cluster_id`, a node of another cluster refuses them.

    def endpoint(self, port: int, cluster_id: str | None = None) -> Endpoint:
        return Endpoint(self.ip, port, self.site.request_seconds_max, headers={"Vault-Cluster": cluster_id} if cluster_id else None)

    def request(self, method: str, path: str, body: str | None = None, headers: Headers | None = None) -> tuple[int, bytes]:
        return self.endpoint(self.http_port).request(method, path, body, headers)

    def get(self, path: str) -> Any:
        """Returns the JSON of the response, or an empty object if the request fails."""
        status, body = self.request("GET", path)
        return json.loads(body) if status == 200 else {}

    def call(self, method: str, **body: object) -> Any:
        """Calls the etcd API. Returns the JSON of the response, or an empty object if the call fails."""
        status, response = self.endpoint(self.etcd_port).request("POST", f"/v3/{method}", json.dumps(body), {"grpc-timeout": "2S"})
        return json.loads(response) if status == 200 else {}

    def put(self, key: str, value: bytes, cluster_id: str | None = None) -> bool:
        """Returns whether the write was acknowledged."""
        return self.endpoint(self.http_port, cluster_id).request("PUT", f"/v1/kv/{key}?timeout=1s", value)[0] in (200, 201)

    def items(self, cluster_id: str | None = None, is_stale: bool = False) -> dict[str, Item] | None:
        """Returns all keys, or None if the node refuses the read."""
        found: dict[str, Item] = {}
        query = f"consistency={'stale' if is_stale else 'linearizable'}"
        while True:
            endpoint = self.endpoint(self.http_port, cluster_id)
            # The first timeout is short, so that a node without a leader does not hold up its caller.
            status, body = endpoint.request("GET", f"/v1/kv?limit=10000&timeout=2s&{query}")
            if status == 503 and json.loads(body)["code"] == "read_timeout":
                # The read had begun, but a large page takes longer on a busy machine. The error advises a longer timeout.
                endpoint.timeout = PAGE_SECONDS_MAX + 1
                status, body = endpoint.request("GET", f"/v1/kv?limit=10000&timeout={PAGE_SECONDS_MAX}s&{query}")
            if status != 200:
                return None
            page = json.loads(body)
            found |= parse_items(page["items"])
            if not page["next"]:
                return found
            query = f"cursor={page['next']}"

    def readiness(self) -> tuple[int, str]:
        status, text = self.request("GET", "/readyz")
        return status, text.decode(errors="replace")

    def is_ready(self) -> bool:
        return self.readiness()[0] == 200

    def has_quorum(self) -> bool:
        return self.request("GET", "/v1/kv/absent?timeout=500ms")[0] == 404

    def last_scrub(self) -> float:
        """Returns the Unix time at which the node has last verified all its data."""
        found = re.search(rb"^vaultdb_integrity_last_scrub_timestamp_seconds (\S+)", self.request("GET", "/metrics")[1], re.M)
        return float(found[1]) if found else 0.0


class NativeNode(SiteNode):
    removed_exit_code = 1

    def identity(self) -> list[str]:
        raft_address = f"{self.host}:{self.raft_port}"
        if self.site.listens_on_names:
            flags = command_lines.native(self.member_name, self.address, raft_address)
        else:
            flags = command_lines.native(self.member_name, f"{self.ip}:{self.http_port}", f"{self.ip}:{self.raft_port}")
            flags += ["--advertise-haddr", self.address, "--advertise-raddr", raft_address]
        return [*flags, "--insecure"] if self.machine else flags

    def arguments(self, flags: Sequence[str]) -> list[str]:
        return [*self.identity(), "--etcd-addr", f"{self.ip}:{self.etcd_port}", *flags, str(self.data)]

    def bootstrap_flags(self, voters: Sequence[SiteNode]) -> list[str]:
        return command_lines.bootstrap([voter.address for voter in voters])

    def join_flags(self, through: SiteNode, is_learner: bool = False) -> list[str]:
        return ["-join", through.address, *(["--learner"] if is_learner else [])]

    def announce(self, through: SiteNode, is_learner: bool = False) -> bool:
        """A native node asks for its place by itself."""
        return True

    def restore(self, backup: Path) -> None:
        programs.succeeded(self.run("restore", backup, *self.identity(), self.data))


def peer_url(node: SiteNode) -> str:
    return f"http://{node.host}:{node.raft_port}"


class EtcdNode(SiteNode):
    """Its `binary` may also be etcd itself. Requests use the etcd API, unless they name a cluster."""

    removed_exit_code = 0

    def __init__(self, site: Site, name: str, number: int) -> None:
        super().__init__(site, name, number)
        self.member_name = f"{self.host}-{self.raft_port}"

    @property
    def client_url(self) -> str:
        return f"http://{self.ip}:{self.etcd_port}"

    def arguments(self, flags: Sequence[str]) -> list[str]:
        own = command_lines.etcd(self.name, self.data, self.client_url, f"http://{self.ip}:{self.raft_port}", peer_url(self))
        if not self.site.has_http:
            own.append(f"--listen-metrics-urls=http://{self.ip}:{self.http_port}")
        command = [] if Path(self.binary).name == "etcd" else ["etcd"]
        return [*command, *own, *flags]

    def bootstrap_flags(self, voters: Sequence[SiteNode]) -> list[str]:
        return [command_lines.initial_cluster({voter.name: peer_url(voter) for voter in voters})]

    def join_flags(self, through: SiteNode, is_learner: bool = False) -> list[str]:
        """The role is in the announcement."""
        return [*self.bootstrap_flags([through, self]), command_lines.EXISTING]

    def listed_by(self, other: SiteNode) -> Any:
        """Returns the entry of this node in the member list of another, or None."""
        members = other.call("cluster/member/list", linearizable=True).get("members", [])
        return next((member for member in members if peer_url(self) in member["peerURLs"]), None)

    def announce(self, through: SiteNode, is_learner: bool = False) -> bool:
        return bool(self.listed_by(through) or through.call("cluster/member/add", peerURLs=[peer_url(self)], isLearner=is_learner))

    def restore(self, backup: Path) -> None:
        self.settings["VAULTDB_RESTORE_FROM"] = str(backup)

    @property
    def files(self) -> Path:
        return self.data / "member/vaultdb"

    def all_settings(self) -> dict[str, str]:
        http = {"VAULTDB_HADDR": f"{self.ip}:{self.http_port}", "VAULTDB_ADVERTISE_HADDR": self.address}
        return self.settings | http if self.site.has_http else self.settings

    def put(self, key: str, value: bytes, cluster_id: str | None = None) -> bool:
        if cluster_id:
            return super().put(key, value, cluster_id)
        return bool(self.call("kv/put", key=b64(key.encode()), value=b64(value)))

    def items(self, cluster_id: str | None = None, is_stale: bool = False) -> dict[str, Item] | None:
        if cluster_id:
            return super().items(cluster_id, is_stale)
        response = self.call("kv/range", key=b64(b"\0"), range_end=b64(b"\0"), serializable=is_stale)
        if not response:
            return None
        pairs = response.get("kvs", [])
        return {base64.b64decode(pair["key"]).decode(): Item(base64.b64decode(pair.get("value", "")), pair.get("lease")) for pair in pairs}
