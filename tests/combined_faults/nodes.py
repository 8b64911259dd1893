"""Nodes in containers that have 256 MiB and a disk each, and share a network without a way out.

Only the containers keep the disks mounted, and they end by themselves. So even a test that is killed leaves nothing behind.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import clusters
import docker_cli
import programs
from clusters import Failed
from endpoint import Endpoint

MEMORY_MIB = 256
SHARED_DISK_MIB = 4096
CONTAINER_SECONDS_MAX = 900
WAIT_SECONDS_MAX = 60
POLL_SECONDS = 0.05
# Paths in the containers.
THIS_BUILD, PREVIOUS_RELEASE, DATA = "/vaultdb", "/previous-vaultdb", "/disk/data"


@contextlib.contextmanager
def new_disk(mib: int) -> Iterator[str]:
    """Mounts ext4, because files in a tmpfs would count as memory. No test cuts the power, so it needs no journal."""
    with tempfile.TemporaryDirectory(prefix="vaultdb-disk-", dir="/var/tmp") as folder:
        image, path = f"{folder}/image", f"{folder}/mounted"
        programs.output("mkfs.ext4", "-q", "-m0", "-b4096", "-N8192", "-O^has_journal", image, f"{mib}M")
        programs.output("mount", "-o", "loop,nobarrier,X-mount.mkdir", image, path)
        try:
            yield path
        finally:
            programs.output("umount", "--lazy", path)


class Node(Endpoint):
    def __init__(self, number: int, name: str, container: str, log: str) -> None:
        super().__init__("127.0.0.1", 11000 + number, WAIT_SECONDS_MAX)
        self.name, self.container, self.log = name, container, log
        self.etcd_port, raft_port = 2379 + number, 12000 + number
        self.address = f"{name}.test:{self.port}"
        self.identity = ["-id", name, "--insecure", "-haddr", f"127.0.0.1:{self.port}", "-raddr", f"127.0.0.1:{raft_port}"]
        self.identity += ["--advertise-haddr", self.address, "--advertise-raddr", f"{name}.test:{raft_port}"]
        self.flags = ["--etcd-addr", f"127.0.0.1:{self.etcd_port}"]
        self.proc = Path("/proc", docker_cli.call("inspect", "--format={{.State.Pid}}", container))
        self.process: subprocess.Popen[bytes] | None = None
        self.pid = 0

    def run(self, *command: str) -> None:
        docker_cli.call("exec", self.container, *command)

    def start(self, binary: str = THIS_BUILD) -> None:
        # Full backups are frequent, so that one meets the slow archive.
        command = ["docker", "exec", "--env=VAULTDB_BACKUP_INTERVAL=5s", self.container, "sh", "-c", 'echo $$; exec "$@" >&2', "sh"]
        with open(self.log, "ab") as log:
            process = subprocess.Popen([*command, binary, *self.identity, *self.flags, DATA], stdout=subprocess.PIPE, stderr=log)
        self.pid, self.process = int(process.stdout.readline()), process

    def stop(self, number: int = signal.SIGKILL) -> None:
        self.expect_no_exit()
        process, self.process = self.process, None
        os.kill(self.pid, number)
        process.communicate(timeout=WAIT_SECONDS_MAX)

    def expect_no_exit(self) -> None:
        process = self.process
        if process and process.poll() is not None and process is self.process:
            cause = ", out of memory" if process.returncode == 128 + signal.SIGKILL else ""
            raise Failed(f"{self.name} exited by itself with code {process.returncode}{cause}")

    def get(self, path: str) -> Any:
        return clusters.ask(f"http://{self.host}:{self.port}{path}", seconds=WAIT_SECONDS_MAX) or {}


class Cluster:
    """Three voters, and a single node that serves as the source of a backup or of a standby."""

    def __init__(self, stack: contextlib.ExitStack, image: str, binaries: dict[str, str], disk_mib: int) -> None:
        """Moves this thread, and those that it starts later, into the network of the nodes. `stack` removes the containers."""
        self.stack, self.image = stack, image
        self.logs = stack.enter_context(tempfile.TemporaryDirectory(prefix="vaultdb-logs-"))
        self.volumes = [f"--volume={outside}:{inside}:ro" for inside, outside in binaries.items()]
        self.nodes: list[Node] = []
        with new_disk(SHARED_DISK_MIB) as shared:
            self.voters = [self.add_node(f"node{number}", disk_mib, shared) for number in range(3)]
            self.source = self.add_node("source", SHARED_DISK_MIB, shared)
        with open(self.source.proc / "ns/net") as network:
            if ctypes.CDLL(None).setns(network.fileno(), 0) != 0:
                raise Failed("cannot enter the network of the containers")

    def add_node(self, name: str, disk_mib: int, shared: str) -> Node:
        network = f"container:{self.nodes[0].container}" if self.nodes else "none"
        name_server = [] if self.nodes else ["--dns=127.0.0.1"]
        with new_disk(disk_mib) as disk:
            volumes = [*self.volumes, f"--volume={disk}:/disk", f"--volume={shared}:/shared"]
            # With the process ids of this machine, a kill needs no slow command.
            arguments = ["--rm", "--pid=host", *name_server, *volumes, self.image, "sleep", str(CONTAINER_SECONDS_MAX)]
            container = docker_cli.create_limited("combined", MEMORY_MIB, *arguments, network=network)
            self.stack.callback(docker_cli.call, "rm", "--force", container, check=False)
            docker_cli.call("start", container)
        self.nodes.append(Node(len(self.nodes), name, container, f"{self.logs}/{name}.log"))
        return self.nodes[-1]

    def attempts(self) -> Iterator[None]:
        """Paces a loop, and ends it when its time is up. Fails as soon as a node has exited by itself."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while time.monotonic() < deadline:
            for node in self.nodes:
                node.expect_no_exit()
            yield
            time.sleep(POLL_SECONDS)

    def wait_until(self, what: str, condition: Callable[[], Any]) -> Any:
        for _ in self.attempts():
            if found := condition():
                return found
        raise Failed(f"{what}: not within {WAIT_SECONDS_MAX} s")

    def wait_ready(self, nodes: list[Node]) -> None:
        for node in nodes:
            self.wait_until(f"{node.name} is ready", node.is_ready)

    def form(self, binary: str = THIS_BUILD) -> None:
        first, *others = self.voters
        first.start(binary)
        self.wait_ready([first])
        for node in others:
            node.flags += ["-join", first.address]
            node.start(binary)
        # A node that joins is ready once it votes.
        self.wait_ready(others)

    def select(self, victims: str) -> list[Node]:
        if victims == "all":
            return self.voters

        def leader() -> Node | None:
            return next((node for node in self.voters if node.get("/status").get("cluster", {}).get("leader") == node.name), None)

        # The node before the leader is a follower.
        return [self.voters[self.voters.index(self.wait_until("there is a leader", leader)) - (victims == "follower")]]

    def log_tails(self) -> str:
        return "\n".join(clusters.log_tail(node.log) for node in self.nodes if os.path.exists(node.log))
