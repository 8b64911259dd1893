"""Runs a cluster of VaultDB or etcd on loopback. A subclass gives the command line of each node, and nodes.py runs it."""

import functools
import http.client
import os
import shutil
import signal
import socket
import ssl
import subprocess
import time
import urllib.parse
from pathlib import Path

import command_lines
from checks import Failed, wait_until
from endpoint import Endpoint
from nodes import ContainerNode, Node

START_SECONDS_MAX = 60
STOP_SECONDS_MAX = 15
ASK_SECONDS_MAX = 2
FORMED_POLL_SECONDS = 0.02
# Timers and heartbeats of an idle node take less than this share of a processor.
IDLE_SHARE_MAX = 0.04
IDLE_PROBE_SECONDS = 0.5
IDLE_SECONDS_MAX = 60
# From the HTTP port of a VaultDB node to its port for the etcd API.
ETCD_API_SHIFT = 6000


def ask(url, body=None, headers=None, tls=None, seconds=ASK_SECONDS_MAX):
    """The node's JSON response, or None without one."""
    parts = urllib.parse.urlsplit(url)
    node = Endpoint(parts.hostname, parts.port, seconds, tls, headers)
    try:
        return node.call("GET" if body is None else "POST", url.partition(parts.netloc)[2], body)
    except (http.client.HTTPException, ValueError):
        return None


def etcd_leader(urls: dict[int, str], tls: ssl.SSLContext | None = None) -> int | None:
    """Returns the one of these nodes that all of them name as the leader in the etcd API."""
    leaders, nodes = set(), {}
    for node, url in urls.items():
        status = ask(f"{url}/v3/maintenance/status", {}, tls=tls)
        if status is None:
            return None
        leaders.add(status.get("leader"))
        nodes[status["header"]["member_id"]] = node
    return nodes.get(leaders.pop()) if len(leaders) == 1 else None


def port_is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


class Cluster:
    """Nodes of one system. A context manager: leaving the block stops the nodes and deletes their data."""

    name = ""
    # Ports of the first node.
    client_port = 0
    peer_port = 0

    def __init__(
        self, binary: str, size: int, directory: str, settings: dict[str, str] | None = None, shift: int = 0,
        memory_mib_max: int | None = None,
    ) -> None:
        """`settings` are environment variables of the nodes. `shift` is added to the ports, so that clusters can run side by side.

        With `memory_mib_max`, each node runs in a container with this limit, and `binary` and `directory` must be absolute paths.
        """
        self.binary = binary
        self.size = size
        self.directory = directory
        self.settings = settings or {}
        self.client_port += shift
        self.peer_port += shift
        self.memory_mib_max = memory_mib_max
        self.nodes: list[Node] = []

    def command(self, node: int) -> list[str]:
        raise NotImplementedError

    def variables(self, node: int) -> dict[str, str]:
        """Returns the environment variables that only this node gets."""
        return {}

    def etcd_endpoint(self, node: int) -> str:
        raise NotImplementedError

    def leader(self):
        """Number of the leader if all nodes are members and agree on it, else None."""
        raise NotImplementedError

    def endpoint(self, node):
        return f"localhost:{self.client_port + node}"

    def url(self, node: int, path: str) -> str:
        return f"http://127.0.0.1:{self.client_port + node}{path}"

    def connect(self, node, timeout):
        return http.client.HTTPConnection("127.0.0.1", self.client_port + node, timeout=timeout)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self) -> None:
        """Starts all nodes with empty directories, and waits until they have formed a cluster."""
        shutil.rmtree(self.directory, ignore_errors=True)
        os.makedirs(self.directory)
        for node in range(self.size):
            for port in (self.client_port + node, self.peer_port + node):
                if not port_is_free(port):
                    raise Failed(f"port {port} of localhost is in use; {self.name} needs it")
        # The user's own VAULTDB_* and ETCD_* would change the settings of the nodes.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("VAULTDB_", "ETCD_"))}
        self.environment = inherited | self.settings
        try:
            self.started = time.monotonic()
            self.spawn_all()
            wait_until(f"{self.size} nodes of {self.name} form a cluster", START_SECONDS_MAX, self.formed, FORMED_POLL_SECONDS)
        except BaseException as error:
            tails = self.log_tails()
            self.stop()
            if isinstance(error, Failed):
                raise Failed(f"{error}\n{tails}") from None
            raise

    def stop(self) -> None:
        # The data is deleted, so the nodes need no clean shutdown.
        self.kill_all()
        self.nodes = []
        shutil.rmtree(self.directory, ignore_errors=True)

    def spawn_all(self) -> None:
        # Each node is listed as soon as it runs, so that an interruption stops it.
        for node in range(self.size):
            self.nodes.append(self.spawn(node))

    def spawn(self, node: int) -> Node:
        if self.memory_mib_max:
            return ContainerNode(self.command(node), self.log(node), self.settings | self.variables(node), self.memory_mib_max).start()
        # The paths in the command may be relative to our own working directory.
        return Node(self.command(node), self.log(node), self.variables(node), env=self.environment, cwd=Path.cwd()).start()

    def add_node(self) -> None:
        """Starts one more node, and does not wait until it has joined."""
        self.size += 1
        self.nodes.append(self.spawn(self.size - 1))

    def kill(self, node: int) -> None:
        """Sends SIGKILL, and waits for the exit."""
        self.nodes[node].kill(seconds=STOP_SECONDS_MAX)

    def kill_all(self) -> None:
        # All nodes get the signal before the first wait, so that none has time to react to the loss of another.
        for node in self.nodes:
            node.send_signal(signal.SIGKILL)
        for node in self.nodes:
            node.kill(seconds=STOP_SECONDS_MAX)

    def restart(self, node: int) -> None:
        """Starts a node that was killed or stopped, with the cluster's current binary and environment."""
        self.nodes[node] = self.spawn(node)

    def formed(self) -> bool:
        for node in self.nodes:
            node.expect_running()
        return self.leader() is not None

    def wait_leader(self) -> int:
        return wait_until(f"{self.name} has a leader", START_SECONDS_MAX, self.leader)

    def log(self, node: int) -> Path:
        return Path(self.directory, f"node{node}.log")

    def log_tails(self) -> str:
        return "\n".join(node.log_tail() for node in self.nodes)

    def memory_mib(self) -> list[tuple[float, float]]:
        """Returns the resident memory of each node, and its peak."""
        return [(node.memory_mib(), node.memory_mib("VmHWM")) for node in self.nodes]

    def cpu_seconds(self) -> list[float]:
        return [node.cpu_seconds() for node in self.nodes]

    def wait_idle(self, seconds=IDLE_SECONDS_MAX):
        """Waits until flushes, compactions and replication are done: no node uses more than IDLE_SHARE_MAX of a processor."""
        last = self.cpu_seconds()

        def idle():
            nonlocal last
            time.sleep(IDLE_PROBE_SECONDS)
            now = self.cpu_seconds()
            busiest, last = max(b - a for a, b in zip(last, now)), now
            return busiest <= IDLE_SHARE_MAX * IDLE_PROBE_SECONDS

        wait_until(f"{self.name} is idle", seconds, idle)


class VaultDb(Cluster):
    name = "VaultDB"
    client_port = 13000
    peer_port = 14000
    # Followed by the number of the node.
    node_name = "node"

    def command(self, node: int) -> list[str]:
        return [self.binary, *self.peer_flags(node), *self.own_arguments(node)]

    def own_arguments(self, node: int) -> list[str]:
        flags = command_lines.native(f"{self.node_name}{node}", self.endpoint(node), f"localhost:{self.peer_port + node}")
        return [*flags, os.path.join(self.directory, f"node{node}")]

    def peer_flags(self, node: int) -> list[str]:
        return ["-join", f":{self.client_port}"] if node else []

    def status(self, node):
        return ask(self.url(node, "/status"))

    def sign_in(self):
        """Flags for client commands."""
        return []

    def leader(self):
        leaders = set()
        for node in range(self.size):
            status = self.status(node)
            if status is None:
                return None
            cluster = status["cluster"]
            voters = [member for member in cluster["members"] if member["role"] == "voter"]
            if len(voters) != self.size:
                return None
            leaders.add(cluster["leader"])
        if len(leaders) != 1 or None in leaders:
            return None
        return int(leaders.pop().removeprefix(self.node_name))


class BootstrappedVaultDb(VaultDb):
    """All nodes start at the same time with the same flags and form the cluster by themselves."""

    def peer_flags(self, node: int) -> list[str]:
        return command_lines.bootstrap([self.endpoint(number) for number in range(self.size)])


class SecureVaultDb(BootstrappedVaultDb):
    """With TLS on both ports, and tokens."""

    def command(self, node: int) -> list[str]:
        secret = os.path.join(self.directory, "cluster-secret")
        if not os.path.exists(secret):
            with open(secret, "w", encoding="utf-8") as file:
                file.write(os.urandom(32).hex())
        binary, *flags = super().command(node)
        return [binary, "--cluster-secret-file", secret, *flags]

    def authority(self):
        return os.path.join(self.directory, "node0", "ca.pem")

    def admin_token(self):
        command = [self.binary, "token", "admin", os.path.join(self.directory, "node0")]
        return subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS_MAX, check=False).stdout.strip()

    def status(self, node):
        if not os.path.exists(self.authority()):
            return None
        tls = ssl.create_default_context(cafile=self.authority())
        url = f"https://{self.endpoint(node)}/status"
        return ask(url, headers={"Authorization": f"Bearer {self.admin_token()}"}, tls=tls)

    @functools.cached_property
    def token(self):
        """As an application has it. Nodes check it against their replicated state, unlike the admin's."""
        return self.as_admin("token", "create", "load", "--write-all")

    def as_admin(self, *arguments):
        """The output of a client command."""
        command = [self.binary, *arguments, "--endpoints", self.endpoint(0), "--tls-ca", self.authority(), "--token", self.admin_token()]
        return subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS_MAX, check=True).stdout.strip()

    def connect(self, node, timeout):
        tls = ssl.create_default_context(cafile=self.authority())
        return http.client.HTTPSConnection("127.0.0.1", self.client_port + node, timeout=timeout, context=tls)

    def sign_in(self):
        return ["--tls-ca", self.authority(), "--token", self.token]


class VaultDbAsEtcd(VaultDb):
    """Also serves the etcd API."""

    def etcd_endpoint(self, node: int) -> str:
        return f"127.0.0.1:{self.client_port + ETCD_API_SHIFT + node}"

    def command(self, node: int) -> list[str]:
        binary, *flags = super().command(node)
        return [binary, "--etcd-addr", self.etcd_endpoint(node), *flags]


class Etcd(Cluster):
    name = "etcd"
    client_port = 15000
    peer_port = 16000

    def endpoint(self, node):
        return f"127.0.0.1:{self.client_port + node}"

    etcd_endpoint = endpoint

    def command(self, node: int) -> list[str]:
        peers = {f"node{number}": f"http://127.0.0.1:{self.peer_port + number}" for number in range(self.size)}
        name = f"node{node}"
        own = command_lines.etcd(name, os.path.join(self.directory, name), f"http://127.0.0.1:{self.client_port + node}", peers[name])
        return [self.binary, *own, command_lines.initial_cluster(peers), "--log-level", "error"]

    def leader(self):
        return etcd_leader({node: self.url(node, "") for node in range(self.size)})


class Hello(Cluster):
    """One server of bench/examples, which answers every request with the same bytes. The upper limit for a node."""

    name = "hello-world"
    client_port = 17000
    peer_port = 18000

    def __init__(self, binary, directory, *numbers):
        """`numbers`: its arguments after the port."""
        super().__init__(binary, 1, directory)
        self.numbers = [str(number) for number in numbers]

    def endpoint(self, node):
        return f"127.0.0.1:{self.client_port + node}"

    def command(self, node: int) -> list[str]:
        return [self.binary, str(self.client_port + node), *self.numbers]

    def leader(self):
        status, _ = Endpoint("127.0.0.1", self.client_port, ASK_SECONDS_MAX).request("GET", "/")
        return 0 if status == 200 else None
