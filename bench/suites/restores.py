"""Destroys and restores a node of VaultDB or etcd, and runs the commands that go with that."""

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import checks
import clusters

STEP_SECONDS_MAX = 600
POLL_SECONDS = 0.005


def execute(command: Sequence[str], environment: dict[str, str]) -> float:
    """Returns the peak memory of the command in MiB. getrusage would include the memory of this script."""
    peak_kib = 0
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        def ended() -> bool:
            nonlocal peak_kib
            if found := re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text()):
                peak_kib = int(found[1])
            return process.poll() is not None

        try:
            checks.wait_until(f"{' '.join(command)} ends", STEP_SECONDS_MAX, ended, POLL_SECONDS)
        finally:
            process.kill()
        if process.returncode != 0:
            raise checks.Failed(f"{' '.join(command)}: exit code {process.returncode}: {process.communicate()[1]}")
    return peak_kib / 1024


def destroy(cluster: clusters.Cluster) -> None:
    cluster.kill_all()
    for node in range(cluster.size):
        shutil.rmtree(os.path.join(cluster.directory, f"node{node}"))


def restore(cluster: clusters.Cluster, source: str) -> float:
    """Restores and starts the first node. Returns the peak memory of the restore."""
    binary, *flags = cluster.command(0)
    if isinstance(cluster, clusters.Etcd):
        wanted = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
        flags = [flag for flag in flags if flag.partition("=")[0] in wanted]
        command = [f"{binary}utl", "snapshot", "restore", source, *flags]
    else:
        command = [binary, "restore", source, *flags]
    peak_mib = execute(command, cluster.environment)
    cluster.restart(0)
    return peak_mib


def count_keys(cluster: clusters.Cluster) -> int:
    """Waits until the first node responds to a linearizable count of all keys."""
    url = f"http://{cluster.etcd_endpoint(0)}/v3/kv/range"
    every_key = {"key": "AA==", "range_end": "AA==", "count_only": True}
    response = checks.wait_until(f"{cluster.name} serves", STEP_SECONDS_MAX, lambda: clusters.ask(url, every_key), POLL_SECONDS)
    return int(response.get("count", 0))
