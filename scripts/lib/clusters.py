"""Local clusters of VaultDB and etcd: start, wait, measure processor time and memory, stop.

Signals only processes that it started. Every wait has a limit.
"""

import functools
import http.client
import os
import re
import shutil
import socket
import ssl
import subprocess
import time
import urllib.parse

import command_lines
from checks import Failed, wait_until
from endpoint import Endpoint

START_SECONDS_MAX = 60
STOP_SECONDS_MAX = 15
ASK_SECONDS_MAX = 2
FORMED_POLL_SECONDS = 0.02
LOG_TAIL_BYTES = 3000
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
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


def spawn(command, log, environment, directory=None) -> subprocess.Popen[bytes]:
    """Starts a server that appends its output to the file `log`."""
    with open(log, "ab") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment, cwd=directory)


def log_tail(path) -> str:
    with open(path, "rb") as log:
        log.seek(max(0, os.path.getsize(path) - LOG_TAIL_BYTES))
        return f"--- the end of {path}\n{log.read().decode(errors='replace')}"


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

    def __init__(self, binary: str, nodes: int, directory: str, settings: dict[str, str] | None = None, shift: int = 0) -> None:
        """`settings`: environment variables of the nodes. `shift`: added to the ports, so that clusters can run side by side."""
        self.binary = binary
        self.nodes = nodes
        self.directory = directory
        self.settings = settings or {}
        self.client_port += shift
        self.peer_port += shift
        self.processes = []

    def command(self, node: int) -> list[str]:
        raise NotImplementedError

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
        shutil.rmtree(self.directory, ignore_errors=True)
        os.makedirs(self.directory)
        for node in range(self.nodes):
            for port in (self.client_port + node, self.peer_port + node):
                if not port_is_free(port):
                    raise Failed(f"port {port} of localhost is in use; {self.name} needs it")
        # VAULTDB_* and ETCD_* would change the nodes' settings.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("VAULTDB_", "ETCD_"))}
        self.environment = inherited | self.settings
        try:
            self.started = time.monotonic()
            self.spawn_all()
            wait_until(f"{self.nodes} nodes of {self.name} form a cluster", START_SECONDS_MAX, self.formed, FORMED_POLL_SECONDS)
        except BaseException as error:
            tails = self.log_tails()
            self.stop()
            if isinstance(error, Failed):
                raise Failed(f"{error}\n{tails}") from None
            raise
        return self

    def __exit__(self, *_):
        self.stop()

    def spawn_all(self) -> None:
        # One by one, so that an interruption stops those already running.
        for node in range(self.nodes):
            self.processes.append(self.spawn(node))

    def spawn(self, node):
        return spawn(self.command(node), self.log(node), self.environment)

    def restart(self, node: int) -> None:
        """A node that has exited."""
        self.processes[node] = self.spawn(node)

    def formed(self):
        for node, process in enumerate(self.processes):
            if process.poll() is not None:
                raise Failed(f"node {node} of {self.name} exited with code {process.returncode}")
        return self.leader() is not None

    def wait_leader(self) -> int:
        return wait_until(f"{self.name} has a leader", START_SECONDS_MAX, self.leader)

    def log(self, node: int) -> str:
        return os.path.join(self.directory, f"node{node}.log")

    def log_tails(self):
        return "\n".join(log_tail(self.log(node)) for node in range(self.nodes) if os.path.exists(self.log(node)))

    def memory_mib(self):
        """(resident, peak resident) of each node."""
        found = []
        for node, process in enumerate(self.processes):
            try:
                with open(f"/proc/{process.pid}/status", encoding="utf-8") as status:
                    text = status.read()
                values = [int(re.search(rf"{key}:\s+(\d+) kB", text)[1]) / 1024 for key in ("VmRSS", "VmHWM")]
            except (OSError, TypeError):
                raise Failed(f"node {node} of {self.name} is not running\n{self.log_tails()}") from None
            found.append(tuple(values))
        return found

    def cpu_seconds(self) -> list[float]:
        """Processor time used by each node so far, user and kernel."""
        used = []
        for node, process in enumerate(self.processes):
            try:
                with open(f"/proc/{process.pid}/stat", encoding="utf-8") as stat:
                    fields = stat.read().rpartition(")")[2].split()
            except OSError:
                raise Failed(f"node {node} of {self.name} is not running\n{self.log_tails()}") from None
            used.append((int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND)
        return used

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

    def stop(self):
        # No clean shutdown needed: the data is deleted.
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait(timeout=STOP_SECONDS_MAX)
        self.processes = []
        shutil.rmtree(self.directory, ignore_errors=True)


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
        for node in range(self.nodes):
            status = self.status(node)
            if status is None:
                return None
            cluster = status["cluster"]
            voters = [member for member in cluster["members"] if member["role"] == "voter"]
            if len(voters) != self.nodes:
                return None
            leaders.add(cluster["leader"])
        if len(leaders) != 1 or None in leaders:
            return None
        return int(leaders.pop().removeprefix(self.node_name))


class BootstrappedVaultDb(VaultDb):
    """All nodes start at the same time with the same flags and form the cluster by themselves."""

    def peer_flags(self, node: int) -> list[str]:
        return command_lines.bootstrap([self.endpoint(number) for number in range(self.nodes)])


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
        return self.as_admin("token", "create", "load", "--write", "")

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
        peers = {f"node{number}": f"http://127.0.0.1:{self.peer_port + number}" for number in range(self.nodes)}
        name = f"node{node}"
        own = command_lines.etcd(name, os.path.join(self.directory, name), f"http://127.0.0.1:{self.client_port + node}", peers[name])
        return [self.binary, *own, command_lines.initial_cluster(peers), "--log-level", "error"]

    def leader(self):
        return etcd_leader({node: self.url(node, "") for node in range(self.nodes)})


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
