"""The faults. Each is a context manager: it begins on entry, and its cause is gone after the exit."""

import contextlib
import errno
import os
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from client import Client
from nodes import Cluster
from plan import SMALL_DISK_MIB, Fault

LOOKUP_SECONDS = 1.2
ARCHIVE_STALLS = 5
ARCHIVE_STALL_SECONDS = 1.2


class NameServer:
    """Resolves every name to 127.0.0.1 (RFC 1035). With a delay of None, it does not answer."""

    def __init__(self) -> None:
        self.delay_seconds: float | None = 0
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, asker = self.socket.recvfrom(512)
            # After the header come the name, which ends with a zero, and two bytes each for the type and the class.
            question = query[12:query.index(0, 12) + 5]
            wants_ipv4 = question.endswith(b"\0\1\0\1")
            record = struct.pack(">3HIH4B", 0xC00C, 1, 1, 5, 4, 127, 0, 0, 1) if wants_ipv4 else b""
            answer = query[:2] + struct.pack(">5H", 0x8580, 1, wants_ipv4, 0, 0) + question + record
            if (delay := self.delay_seconds) is not None:
                threading.Timer(delay, self.socket.sendto, (answer, asker)).start()


def take_all_space(path: Path) -> None:
    with open(path, "wb") as file:
        try:
            # This keeps the blocks that it got before the disk was full.
            os.posix_fallocate(file.fileno(), 0, 1 << 32)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise


class Faults:
    def __init__(self, cluster: Cluster, client: Client) -> None:
        self.cluster, self.client, self.name_server = cluster, client, NameServer()
        self.crashes: list[Future[None]] = []

    def wait_for_kills(self) -> None:
        while self.crashes:
            self.crashes.pop().result()

    @contextlib.contextmanager
    def kill(self, fault: Fault) -> Iterator[None]:
        victims = self.cluster.select(fault.victims)
        stays_down = fault.is_severe and len(victims) == 1

        def crash() -> None:
            time.sleep(fault.kill_delay_ms / 1000)
            for node in victims:
                node.stop()
            if not stays_down:
                for node in victims:
                    node.start()

        with ThreadPoolExecutor(1) as background:
            self.crashes.append(background.submit(crash))
            yield
        if stays_down:
            victims[0].start()

    @contextlib.contextmanager
    def foreign_file(self, fault: Fault) -> Iterator[None]:
        files = [node.proc / "root/disk/foreign" for node in self.cluster.select(fault.victims)]
        for file in files:
            take_all_space(file)
        self.client.may_lack_space = True
        yield
        for file in files:
            file.unlink()

    @contextlib.contextmanager
    def own_data(self, _: Fault) -> Iterator[None]:
        self.client.may_lack_space = True
        self.client.fill_disks(SMALL_DISK_MIB)
        yield
        self.client.delete_everything("filler/")

    @contextlib.contextmanager
    def slow_name_server(self, fault: Fault) -> Iterator[None]:
        self.name_server.delay_seconds = None if fault.is_severe else LOOKUP_SECONDS
        yield
        self.name_server.delay_seconds = 0

    @contextlib.contextmanager
    def slow_archive(self, _: Fault) -> Iterator[None]:
        """Writes to the archive block again and again. A process of its own ends each stall, even if the test is killed."""
        disk = self.cluster.source.proc / "root/shared"
        stall = f"fsfreeze --freeze {disk} && sleep {ARCHIVE_STALL_SECONDS} && fsfreeze --unfreeze {disk}"
        script = " && ".join([stall] * ARCHIVE_STALLS)
        with subprocess.Popen(script, shell=True, start_new_session=True) as stalls:
            yield
        if stalls.returncode != 0:
            raise subprocess.CalledProcessError(stalls.returncode, script)
