"""Three nodes on small disks, which are restarted as by a service manager, and the writes that they have acknowledged."""

import contextlib
import hashlib
import re
import shutil
import subprocess
import time
from pathlib import Path

import clusters
from endpoint import Endpoint, exchange

NODES = range(3)
DISK_BYTES = 40 << 20
FULL = 0.55
UNFIT = 70
# This only bounds the test. The time that the healing took is reported.
WAIT_SECONDS_MAX = 120
SETTINGS = {
    "VAULTDB_WAL_SEGMENT_BYTES": "256KiB", "VAULTDB_SNAPSHOT_BYTES_SINCE_LAST": "1MiB", "VAULTDB_SNAPSHOT_BYTES_TO_KEEP": "1MiB",
    "VAULTDB_SCRUB_INTERVAL_MS": "1s", "VAULTDB_SCRUB_BYTES_PER_SECOND_MAX": "1GiB", "VAULTDB_CACHE_BYTES": "0",
}


def value_of(key):
    """It cannot be compressed. The key ends with its size."""
    return hashlib.shake_128(key.encode()).digest(int(key.rpartition("/")[2]))


class Nodes(clusters.BootstrappedVaultDb):
    """It mounts its disks, so it needs namespaces of its own."""

    def __init__(self, binary, directory, library, disk_bytes=DISK_BYTES):
        super().__init__(binary, len(NODES), directory)
        self.environment = SETTINGS | {"LD_PRELOAD": str(library)}
        self.written, self.exits = {}, [0 for _ in NODES]
        for node in NODES:
            self.data(node).mkdir(parents=True)
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={disk_bytes},mode=700", "tmpfs", self.data(node)], check=True)

    def data(self, node):
        return Path(self.directory, f"node{node}")

    def port(self, node):
        return Endpoint("127.0.0.1", self.client_port + node, 3)

    def bytes_to_fill(self, node):
        disk = shutil.disk_usage(self.data(node))
        return int(disk.total * FULL) - disk.used

    def kill(self, nodes):
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            self.processes[node].wait()

    def wait(self, what, check):
        def supervised():
            for node in NODES:
                if (code := self.processes[node].poll()) is not None:
                    assert code == UNFIT, f"node{node} has exited with {code}"
                    self.exits[node] += 1
                    self.restart(node)
            return check()

        return clusters.wait_until(what, WAIT_SECONDS_MAX, supervised)

    def put(self, node, size):
        key = f"{time.monotonic_ns()}/{size}"
        is_acknowledged = self.port(node).request("PUT", f"/v1/kv/{key}?timeout=1s", value := value_of(key))[0] in (200, 201)
        if is_acknowledged:
            self.written[key] = value
        return is_acknowledged

    def write(self, count, size):
        for _ in range(count):
            self.wait("a write succeeds", lambda: self.put(0, size))

    def serves_all(self, node):
        """A node may refuse a read, but never give a wrong answer."""
        with contextlib.closing(self.port(node).connect()) as connection:
            for place, (key, value) in enumerate(self.written.items()):
                # After one linearizable read, the node has all earlier writes.
                level = "stale" if place else "linearizable"
                status, found = exchange(connection, "GET", f"/v1/kv/{key}?timeout=1s&consistency={level}", None, {})
                assert status != 404 and (status != 200 or found == value), f"node{node} answers {status} with another value for {key}"
                if status != 200:
                    return False
        return True

    def last_scrub(self, node):
        found = re.search(rb"^vaultdb_integrity_last_scrub_timestamp_seconds (\S+)", self.port(node).request("GET", "/metrics")[1], re.M)
        return float(found[1]) if found else 0.0

    def run(self, *arguments):
        command = [self.binary, *arguments]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False)
