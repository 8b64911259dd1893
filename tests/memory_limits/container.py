"""A node in a container with a memory limit and no swap. It listens on the loopback address of this machine."""

import contextlib
import http.client
import json
import re
import socket
import subprocess
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
WAIT_SECONDS_MAX = 300
POLL_SECONDS = 0.05
SAMPLE_SECONDS = 0.01


class Failed(Exception):
    pass


def expect(condition: object, text: str) -> None:
    if not condition:
        raise Failed(text)


def docker(*arguments: str) -> str:
    done = subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False)
    expect(done.returncode == 0, f"docker {arguments[0]}: {done.stderr.strip()}")
    return (done.stdout + (done.stderr if arguments[0] == "logs" else "")).strip()


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


class Node:
    def __init__(self, image: str, binary: str, limit_mib: int, *flags: str) -> None:
        self.image, self.binary, self.limit_mib = image, binary, limit_mib
        self.name = f"vaultdb-memory-{uuid.uuid4().hex[:12]}"
        self.http, raft, self.etcd = free_ports(3)
        self.pid, self.peak_mib = 0, 0
        self.removed = threading.Event()
        addresses = ["-haddr", f"{HOST}:{self.http}", "-raddr", f"{HOST}:{raft}", "--etcd-addr", f"{HOST}:{self.etcd}"]
        # The data is in a volume: files in a tmpfs would count as memory.
        docker("create", "--name", self.name, "--network", "host", "--memory", f"{limit_mib}m", "--memory-swap", f"{limit_mib}m",
               "-v", f"{binary}:/vaultdb:ro", "-v", "/data", image, "/vaultdb", "-id", self.name, *addresses, *flags, "/data")
        threading.Thread(target=self.sample, daemon=True).start()

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.removed.set()
        docker("rm", "--force", "--volumes", self.name)

    def sample(self) -> None:
        """Leaves out the pages of files, which the kernel takes back before it kills."""
        while not self.removed.wait(SAMPLE_SECONDS):
            with contextlib.suppress(OSError):
                if found := re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{self.pid}/status").read_text()):
                    self.peak_mib = max(self.peak_mib, int(found[1]) >> 10)

    def state(self) -> dict[str, Any]:
        return json.loads(docker("inspect", "--format", "{{json .State}}", self.name))

    def log(self) -> str:
        return docker("logs", "--tail", "30", self.name)

    def start(self) -> None:
        docker("start", self.name)
        self.pid = self.state()["Pid"]
        self.wait_until("the node is ready", self.is_ready)

    def kill(self) -> None:
        docker("kill", self.name)
        docker("wait", self.name)

    def expect_running(self) -> None:
        state = self.state()
        expect(state["Running"], "the node ran out of memory" if state["OOMKilled"] else f"the node exited with {state['ExitCode']}")

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            if not Path(f"/proc/{self.pid}").exists():
                self.expect_running()
            expect(time.monotonic() < deadline, f"timed out: {what}")
            time.sleep(POLL_SECONDS)

    def connect(self, port: int) -> contextlib.closing[http.client.HTTPConnection]:
        return contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=WAIT_SECONDS_MAX))

    def request(self, method: str, path: str, body: bytes | None = None, port: int | None = None) -> tuple[int, bytes]:
        with self.connect(port or self.http) as connection:
            connection.request(method, path, body, {"grpc-timeout": "60S"})
            response = connection.getresponse()
            return response.status, response.read()

    def json(self, method: str, path: str, body: object = None, port: int | None = None) -> Any:
        status, answer = self.request(method, path, None if body is None else json.dumps(body).encode(), port)
        expect(status == 200, f"{method} {path}: {status} {answer[:300]!r}")
        return json.loads(answer)

    def is_ready(self) -> bool:
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False
