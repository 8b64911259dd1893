"""One node: its command from the README, its disk, and what it answers."""

import json
import re
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import clusters
import programs
from endpoint import Endpoint

from network import Network

HTTP_PORT, RAFT_PORT = 11000, 12000
ASK_SECONDS_MAX = 3
COMMAND_SECONDS_MAX = 60
SETTINGS = {
    # Half a MiB of values then makes tables, a snapshot and a purged log.
    "VAULTDB_WAL_SEGMENT_BYTES": "64KiB", "VAULTDB_SNAPSHOT_BYTES_SINCE_LAST": "128KiB", "VAULTDB_SNAPSHOT_BYTES_TO_KEEP": "64KiB",
    "VAULTDB_BALLAST_BYTES": "1MiB",
    # A running node finds a flipped bit soon.
    "VAULTDB_SCRUB_INTERVAL_MS": "2s",
    # Dozens of nodes share two processors.
    "VAULTDB_HEARTBEAT_INTERVAL_MS": "100ms", "VAULTDB_ELECTION_TIMEOUT_MS_MIN": "500ms", "VAULTDB_ELECTION_TIMEOUT_MS_MAX": "800ms",
    "VAULTDB_HEALTH_PROBE_INTERVAL_MS": "300ms", "VAULTDB_HEALTH_PROBE_DEGRADED_MS": "2s", "VAULTDB_HEALTH_PROBE_FAILED_MS": "10s",
}


@dataclass
class Site:
    """What all nodes of a sequence share."""

    binary: str
    hung_disk_library: str
    logs: Path
    disks: Path
    # It is None if the nodes use the loopback interface.
    network: Network | None
    flags: list[str]

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        return programs.run(self.binary, *arguments, timeout=COMMAND_SECONDS_MAX)


@dataclass
class View:
    """What a node says about its cluster."""

    cluster_id: str
    leader: str | None
    # A name can be in both, while a rebuilt node catches up.
    voters: set[str]
    learners: set[str]


class Node:
    def __init__(self, site: Site, name: str, number: int, member_name: str | None = None) -> None:
        """`member_name` is its `-id`, if that is not its name."""
        self.site, self.name, self.member_name = site, name, member_name or name
        self.data, self.log, self.hang_marker = site.disks / name, site.logs / f"{name}.log", site.disks / f"{name}.hangs"
        self.host = f"{name}.test" if site.network else "localhost"
        shift = 0 if site.network else number
        self.port, self.raft_port = HTTP_PORT + shift, RAFT_PORT + shift
        self.address = f"{self.host}:{self.port}"
        self.machine = site.network.plug_in(self.host) if site.network else None
        self.usual_flags: list[str] = []
        # It is None while the operator has the node stopped.
        self.server: programs.Server | None = None
        self.log_start = 0
        self.log.touch()

    @property
    def identity(self) -> list[str]:
        return ["-id", self.member_name, "-haddr", self.address, "-raddr", f"{self.host}:{self.raft_port}"]

    def start(self, flags: list[str]) -> None:
        prefix = self.machine.prefix if self.machine else ()
        command = [*prefix, self.site.binary, *self.identity, *self.site.flags, *flags, str(self.data)]
        command[0] = shutil.which(command[0])
        self.log_start = self.log.stat().st_size
        variables = SETTINGS | {"LD_PRELOAD": self.site.hung_disk_library, "HUNG_DISK": str(self.hang_marker)}
        self.server = programs.Server(command, self.log, variables)

    def restart(self) -> None:
        self.log_start = self.log.stat().st_size
        self.server.restart_if_exited()

    def stop(self, is_clean: bool = False) -> bool:
        """Returns whether the node has flushed its data. With a hung disk, it cannot."""
        server, self.server = self.server, None
        if not server:
            return False
        server.kill(signal.SIGTERM if is_clean and not self.is_hung else signal.SIGKILL)
        return server.process.returncode == 0

    def wipe(self) -> None:
        shutil.rmtree(self.data, ignore_errors=True)

    def move_to_new_machine(self) -> None:
        self.machine = self.site.network.plug_in(self.host)

    @property
    def is_hung(self) -> bool:
        return self.hang_marker.exists()

    def output(self) -> str:
        """Returns what the latest process has printed."""
        return self.log.read_bytes()[self.log_start:].decode(errors="replace")

    def request(self, method: str, path: str, body: str | None = None, cluster_id: str | None = None) -> tuple[int, bytes]:
        """With `cluster_id`, a node of another cluster refuses the request."""
        port = Endpoint(self.machine.ip if self.machine else "127.0.0.1", self.port, ASK_SECONDS_MAX)
        return port.request(method, path, body, {"Vault-Cluster": cluster_id} if cluster_id else None)

    def get(self, path: str, cluster_id: str | None = None) -> Any:
        status, body = self.request("GET", path, cluster_id=cluster_id)
        return json.loads(body) if status == 200 else None

    def is_ready(self) -> bool:
        return self.request("GET", "/readyz")[0] == 200

    def has_quorum(self) -> bool:
        return self.request("GET", "/v1/kv/absent?timeout=500ms")[0] == 404

    def view(self) -> View | None:
        cluster = (self.get("/status") or {}).get("cluster")
        if not cluster or not cluster.get("id"):
            return None
        voters = {member["name"] for member in cluster["members"] if member["role"] == "voter"}
        learners = {member["name"] for member in cluster["members"] if member["role"] != "voter"}
        return View(cluster["id"], cluster["leader"], voters, learners)

    def pairs(self, consistency: str = "linearizable", cluster_id: str | None = None) -> dict[str, str] | None:
        page = self.get(f"/v1/kv?limit=10000&timeout=2s&consistency={consistency}", cluster_id)
        if page and page["next"]:
            raise clusters.Failed("the test has written more keys than fit into one page")
        return page and {item["key"]: item["value"] for item in page["items"]}

    def last_scrub(self) -> float:
        """Returns the Unix time at which the node has last verified all its data."""
        found = re.search(rb"^vaultdb_integrity_last_scrub_timestamp_seconds (\S+)", self.request("GET", "/metrics")[1], re.M)
        return float(found[1]) if found else 0.0
