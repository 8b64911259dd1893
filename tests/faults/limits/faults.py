"""The faults. Each is a context manager: it begins on entry, and its cause is gone after the exit."""

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from limits.client import Client
from limits.cluster import Cluster
from limits.plan import SMALL_DISK_MIB, Fault

LOOKUP_SECONDS = 1.2
ARCHIVE_STALLS = 5
ARCHIVE_STALL_SECONDS = 1.2


class Faults:
    def __init__(self, cluster: Cluster, client: Client) -> None:
        self.cluster = cluster
        self.client = client
        self.supervisor = cluster.supervisor
        self.name_server = cluster.supervisor.name_server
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
                self.supervisor.stop(node)
            if not stays_down:
                for node in victims:
                    self.supervisor.start(node)

        with ThreadPoolExecutor(1) as background:
            self.crashes.append(background.submit(crash))
            yield
        if stays_down:
            self.supervisor.start(victims[0])

    @contextlib.contextmanager
    def foreign_file(self, fault: Fault) -> Iterator[None]:
        victims = self.cluster.select(fault.victims)
        for node in victims:
            node.disk.fill()
        filled = list(victims)

        def remove_files() -> None:
            while filled:
                filled.pop().disk.mend()

        def remove_files_if_needed() -> None:
            """Nothing is promised while a majority is paused or down. The nodes must say so, and then resume by themselves."""
            states = [(node.get("/status").get("disk") or {}).get("state") for node in self.cluster.voters]
            if "paused" in states and sum(state in ("open", "tight") for state in states) <= len(states) // 2:
                remove_files()

        self.client.may_lack_space = True
        self.client.on_failure = remove_files_if_needed
        yield
        remove_files()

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
        """Writes to the archive block again and again."""
        with ThreadPoolExecutor(1) as background:
            stalls = [background.submit(self.cluster.shared.freeze, ARCHIVE_STALL_SECONDS) for _ in range(ARCHIVE_STALLS)]
            yield
        for stall in stalls:
            stall.result()
