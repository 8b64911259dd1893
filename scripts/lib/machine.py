"""Describes this machine: processors, memory, kernel, disk."""

import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator

SYNC_PROBE_APPENDS = 200
SYNC_PROBE_BYTES = 4096
STOLEN_SHARE_MAX = 0.05


def sync_latency_us(directory):
    """Median and p99 of appending 4 KiB with fdatasync."""
    path = os.path.join(directory, "fdatasync-probe")
    block = b"x" * SYNC_PROBE_BYTES
    taken = []
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        for _ in range(SYNC_PROBE_APPENDS):
            began = time.perf_counter()
            os.write(file, block)
            os.fdatasync(file)
            taken.append((time.perf_counter() - began) * 1e6)
    finally:
        os.close(file)
        os.unlink(path)
    taken.sort()
    return statistics.median(taken), taken[len(taken) * 99 // 100]


def _first(path, name):
    with open(path, encoding="utf-8") as lines:
        for line in lines:
            if line.startswith(name):
                return line.split(":", 1)[1].strip()
    return "unknown"


def file_system(directory):
    answer = subprocess.run(["df", "--output=fstype", directory], capture_output=True, text=True, timeout=10, check=False)
    lines = answer.stdout.split()
    return lines[-1] if answer.returncode == 0 and lines else "unknown"


def cpu_ticks() -> tuple[int, int]:
    """The CPU time since boot that the host gave to other virtual machines, and all CPU time."""
    with open("/proc/stat", encoding="utf-8") as lines:
        *others, stolen = map(int, lines.readline().split()[1:9])
    return stolen, sum(others) + stolen


@contextlib.contextmanager
def warn_of_busy_host() -> Iterator[None]:
    stolen_before, total_before = cpu_ticks()
    yield
    stolen, total = cpu_ticks()
    share = (stolen - stolen_before) / max(total - total_before, 1)
    if share > STOLEN_SHARE_MAX:
        print(f"bench: other virtual machines took {share:.0%} of the CPU time, so times and rates are unreliable", file=sys.stderr)


def describe(directory):
    """A Markdown list. `directory`: where the nodes store their data."""
    memory_kib = int(_first("/proc/meminfo", "MemTotal").split()[0])
    median, p99 = sync_latency_us(directory)
    return [
        f"- date: {time.strftime('%Y-%m-%d', time.gmtime())}",
        f"- processors: {os.cpu_count()} × {_first('/proc/cpuinfo', 'model name')}",
        f"- memory: {memory_kib / 1048576:.0f} GiB; kernel: {os.uname().sysname} {os.uname().release}",
        f"- file system: {file_system(directory)}; append of 4 KiB with fdatasync: median {median:.0f} µs, p99 {p99:.0f} µs",
    ]
