"""A node in a container with a memory limit and no swap. It listens on the loopback address of this machine."""

import contextlib
import os
import re
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import checks
import command_lines
import docker_cli
from endpoint import Endpoint

HOST = "127.0.0.1"
WAIT_SECONDS_MAX = 300
POLL_SECONDS = 0.05
SAMPLE_SECONDS = 0.01


def expect(condition: object, text: str) -> None:
    if not condition:
        raise checks.Failed(text)


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


class Node(Endpoint):
    def __init__(self, image: str, binary: str, limit_mib: int, *flags: str, value_bytes_max: str = "1536KiB") -> None:
        self.image, self.binary, self.limit_mib = image, binary, limit_mib
        http, raft, etcd = free_ports(3)
        super().__init__(HOST, http, WAIT_SECONDS_MAX)
        self.etcd = Endpoint(HOST, etcd, WAIT_SECONDS_MAX, headers={"grpc-timeout": "60S"})
        self.pid, self.peak_mib = 0, 0
        self.removed = threading.Event()
        own = command_lines.native(f"node{http}", f"{HOST}:{http}", f"{HOST}:{raft}")
        # The data is in a volume: files in a tmpfs would count as memory. A volume at /var/tmp is writable for every user.
        command = ["/vaultdb", *own, "--etcd-addr", f"{HOST}:{etcd}", *flags, "/var/tmp/data"]
        options = ["-v", f"{binary}:/vaultdb:ro", "-v", "/var/tmp", "-e", f"VAULTDB_VALUE_BYTES_MAX={value_bytes_max}"]
        # Without root, the test can stop only the threads of its own user.
        options.append(f"--user={os.getuid()}:{os.getgid()}")
        self.name = docker_cli.create_limited("memory", limit_mib, *options, image, *command)
        threading.Thread(target=self.sample, daemon=True).start()

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.removed.set()
        docker_cli.remove(self.name)

    def sample(self) -> None:
        """Leaves out the pages of files, which the kernel takes back before it kills."""
        while not self.removed.wait(SAMPLE_SECONDS):
            with contextlib.suppress(OSError):
                if found := re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{self.pid}/status").read_text()):
                    self.peak_mib = max(self.peak_mib, int(found[1]) >> 10)

    def state(self) -> dict[str, Any]:
        return docker_cli.inspect(self.name)["State"]

    def log(self) -> str:
        return docker_cli.log_tail(self.name)

    def start(self) -> None:
        docker_cli.call("start", self.name)
        self.pid = self.state()["Pid"]
        self.expect_soon("the node is ready", self.is_ready)

    def kill(self) -> None:
        docker_cli.call("kill", self.name)
        docker_cli.call("wait", self.name)

    def expect_running(self) -> None:
        state = self.state()
        expect(state["Running"], "the node ran out of memory" if state["OOMKilled"] else f"the node exited with {state['ExitCode']}")

    def expect_soon(self, what: str, condition: Callable[[], bool], must_run: bool = True) -> None:
        """Fails at once if a node that must run dies."""
        def check() -> bool:
            if must_run and not Path(f"/proc/{self.pid}").exists():
                self.expect_running()
            return condition()

        checks.wait_until(what, WAIT_SECONDS_MAX, check, POLL_SECONDS)
