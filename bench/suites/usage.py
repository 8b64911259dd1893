"""What nodes use: processor time by thread, bytes written to the device, bytes on disk."""

import collections
import contextlib
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import clusters
from nodes import TICKS_PER_SECOND

# The JSON of a load generator.
Report = dict[str, Any]

SECTOR_BYTES = 512
WRITTEN_SECTORS_FIELD = 6
IDLE_SECONDS_MAX = 300
ENDED_THREADS = "(threads that ended)"
# etcd stops at 2 GiB by default. VaultDB reads all its data once a day, first a minute after it starts: no cost of a write.
SETTINGS = {"ETCD_QUOTA_BACKEND_BYTES": str(64 * 2**30), "VAULTDB_SCRUB_INTERVAL_MS": "0"}


def threads(pid: int) -> dict[str, tuple[str, float]]:
    """The name and the processor seconds so far, by thread id."""
    found = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            head, _, tail = (task / "stat").read_text().rpartition(")")
            user, kernel = tail.split()[11:13]
            found[task.name] = (head.partition("(")[2], (int(user) + int(kernel)) / TICKS_PER_SECOND)
    return found


def device_bytes(directory: str) -> int | None:
    """Written so far to the device of `directory`, by anyone. /proc/PID/io would overstate small writes up to fourfold."""
    os.sync()
    device = os.stat(directory).st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[WRITTEN_SECTORS_FIELD]) * SECTOR_BYTES if counters.exists() else None


def disk_bytes(directory: str) -> int:
    """Files with several names count once."""
    blocks = {}
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                status = os.stat(os.path.join(folder, name))
                blocks[status.st_ino] = status.st_blocks
    return sum(blocks.values()) * SECTOR_BYTES


def measure(cluster: clusters.Cluster, load: Callable[[], Report], unit: str = "successes") -> Report:
    """Runs a load without a warm-up. Adds to its report what all nodes used for each `unit` until they were idle again."""

    def all_threads() -> dict[str, tuple[str, float]]:
        return {task: found for node in cluster.nodes for task, found in threads(node.pid).items()}

    leader, written_before = cluster.wait_leader(), device_bytes(cluster.directory)
    cpu_before, threads_before = sum(cluster.cpu_seconds()), all_threads()
    report = load()
    cluster.wait_idle(IDLE_SECONDS_MAX)
    cpu = sum(cluster.cpu_seconds()) - cpu_before
    by_name: dict[str, float] = collections.defaultdict(float)
    for task, (name, seconds) in all_threads().items():
        by_name[re.sub(r"[-:_ ]*\d+$", "", name)] += seconds - threads_before.get(task, (name, 0.0))[1]
    by_name[ENDED_THREADS] = max(cpu - sum(by_name.values()), 0.0)
    written, count = device_bytes(cluster.directory), report[unit]
    return report | {
        "leader_moved": cluster.wait_leader() != leader,
        "server_cpu_us": 1e6 * cpu / count,
        "thread_cpu_us": {name: 1e6 * seconds / count for name, seconds in by_name.items()},
        "device_bytes": None if written is None or written_before is None else (written - written_before) / count,
    }
