"""Runs a node in a container with a memory limit, and samples how much memory it takes. It listens on the host's loopback address."""

import contextlib
import os
import shutil
import socket
import threading
import time
from collections.abc import Callable

import command_lines
from checks import Failed
from endpoint import Endpoint
from nodes import ContainerNode
from sites import Site

HOST = "127.0.0.1"
WAIT_SECONDS_MAX = 300
POLL_SECONDS = 0.05
SAMPLE_SECONDS = 0.01


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


class LimitedNode(ContainerNode):
    """The end of a `with` block also deletes its data."""

    def __init__(self, site: Site, name: str, limit_mib: int, *flags: str, value_bytes_max: str = "1536KiB") -> None:
        self.site = site
        http, raft, etcd = free_ports(3)
        self.http = Endpoint(HOST, http, WAIT_SECONDS_MAX)
        self.etcd = Endpoint(HOST, etcd, WAIT_SECONDS_MAX, headers={"grpc-timeout": "60S"})
        # The data is on an ordinary disk, because files in a tmpfs would count as memory.
        self.data = site.folder / name
        self.peak_mib = 0
        own = command_lines.native(name, f"{HOST}:{http}", f"{HOST}:{raft}")
        command = [site.binary, *own, "--etcd-addr", f"{HOST}:{etcd}", *flags, self.data]
        super().__init__(command, site.folder / f"{name}.log", {"VAULTDB_VALUE_BYTES_MAX": value_bytes_max}, limit_mib)

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.data, ignore_errors=True)

    def start(self) -> "LimitedNode":
        super().start()
        threading.Thread(target=self.sample_until_exit, args=(self.pid,), daemon=True).start()
        return self

    def sample_until_exit(self, pid: int) -> None:
        """Leaves out the pages of files, which the kernel takes back before it kills a process."""
        while os.path.exists(f"/proc/{pid}"):
            with contextlib.suppress(Failed):
                self.peak_mib = max(self.peak_mib, int(self.memory_mib("RssAnon")))
            time.sleep(SAMPLE_SECONDS)

    def expect_soon(self, what: str, condition: Callable[[], bool]) -> None:
        self.wait_until(what, WAIT_SECONDS_MAX, condition, POLL_SECONDS)

    def wait_ready(self) -> None:
        self.expect_soon(f"{self.name} is ready", self.http.is_ready)

    def restart(self) -> None:
        """Starts a node that has exited, and waits until it is ready."""
        self.start()
        self.wait_ready()
