"""Puts the steady load of a Kubernetes cluster on three members, over gRPC and next to etcd.

The systems run one after the other, because each needs the whole machine. Their order changes with each size.
"""

import argparse
import collections
import concurrent.futures
import json
import os
import re
import subprocess
import tempfile
import time
from pathlib import Path

import checks
import clusters
import machine
import script
import systems
import usage
from tables import table
from usage import Report

MEMBERS = 3
WINDOW_SECONDS = 20
LEASE_MS_P99_MAX = 100
EVENT_MS_P99_MAX = 1000
COMPACTIONS = 5
# These are the moments of the disturbances, as shares of the run. The list begins just before a compaction, the worst time for it.
LIST_SHARE, SNAPSHOT_SHARE, FAILOVER_SHARE = 0.38, 0.65, 0.85
DOWN_SECONDS = 2
STEP_SECONDS_MAX = 1800


def thread_seconds(cluster: clusters.Cluster) -> collections.Counter[str]:
    found: collections.Counter[str] = collections.Counter()
    for node in cluster.nodes:
        for name, seconds in usage.threads(node.pid).values():
            found[re.sub(r"[-:_ ]*\d+$", "", name).replace("|", " ")] += round(seconds * 1000)
    return found


class Run:
    """One system at one size."""

    def __init__(self, args: argparse.Namespace, cluster: clusters.Cluster, nodes: int) -> None:
        self.args = args
        self.cluster = cluster
        self.nodes = nodes
        self.began = 0.0
        # The processor time of a member that was killed.
        self.lost_seconds = 0.0

    def generate(self, *flags: str) -> Report:
        endpoints = ",".join(self.cluster.etcd_endpoint(node) for node in range(MEMBERS))
        revisions = os.path.join(self.cluster.directory, "revisions.json")
        command = [self.args.etcd_load, "scale", "--endpoint", endpoints, "--nodes", str(self.nodes), "--revisions", revisions, *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=self.args.seconds + STEP_SECONDS_MAX, check=False)
        checks.expect(done.returncode == 0, f"{done.stderr}\n{self.cluster.log_tails()}")
        report: Report = json.loads(done.stdout)["runs"][0]
        return report

    def wait_until(self, second: float) -> None:
        time.sleep(max(0.0, self.began + second - time.monotonic()))

    def save_snapshot(self) -> float:
        self.wait_until(self.args.seconds * SNAPSHOT_SHARE)
        began = time.monotonic()
        etcdctl = str(Path(self.args.etcd).with_name("etcdctl"))
        with tempfile.TemporaryDirectory(prefix="vaultdb-scale.", dir=self.args.snapshot_dir) as directory:
            command = [etcdctl, "--endpoints", self.cluster.etcd_endpoint(0), "snapshot", "save", os.path.join(directory, "snapshot.db")]
            subprocess.run(command, capture_output=True, timeout=STEP_SECONDS_MAX, check=True)
            return time.monotonic() - began

    def fail_over(self) -> int:
        """Kills the leader early in a window, and returns the start of that window."""
        earliest = max(self.args.seconds * FAILOVER_SHARE, time.monotonic() - self.began)
        window = -int(-earliest // WINDOW_SECONDS) * WINDOW_SECONDS
        self.wait_until(window + DOWN_SECONDS)
        leader = self.cluster.wait_leader()
        self.lost_seconds = self.cluster.cpu_seconds()[leader]
        self.cluster.kill(leader)
        time.sleep(DOWN_SECONDS)
        self.cluster.restart(leader)
        return window

    def measure(self) -> Report:
        args, cluster = self.args, self.cluster
        created = self.generate()
        cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        written_before = usage.device_bytes(cluster.directory)
        cpu_before = sum(cluster.cpu_seconds())
        threads_before = thread_seconds(cluster)
        flags = ["--duration", f"{args.seconds}s", "--compact-every", f"{args.seconds * 1000 // COMPACTIONS}ms"]
        if "list" in args.disturb:
            flags += ["--list-at", f"{args.seconds * LIST_SHARE:.0f}s"]
        found: Report = {"live_bytes": created["value_bytes"]}
        self.began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            load = pool.submit(self.generate, *flags)
            found["snapshot_s"] = self.save_snapshot() if "snapshot" in args.disturb else None
            found["failover_s"] = self.fail_over() if "failover" in args.disturb else None
            found |= load.result()
        written = usage.device_bytes(cluster.directory)
        if written is not None and written_before is not None:
            found["written"] = (written - written_before) / MEMBERS / found["value_bytes"]
        found["cpu_s"] = sum(cluster.cpu_seconds()) + self.lost_seconds - cpu_before
        found["threads_ms"] = {} if self.lost_seconds else dict(thread_seconds(cluster) - threads_before)
        found["disk_bytes"] = usage.disk_bytes(cluster.directory) / MEMBERS
        return found


def steady_windows(report: Report) -> list[Report]:
    return [window for window in report["windows"] if window["from_s"] != report["failover_s"]]


def worst(report: Report, field: str) -> float:
    return max(float(window[field]) for window in steady_windows(report))


def verdict(report: Report) -> str:
    failed = sum(sum(window["errors"].values()) for window in steady_windows(report))
    pages = report.get("list", {}).get("pages")
    # etcd has RangeStream only from 3.7 on.
    stream = report.get("list", {}).get("stream")
    reasons = {
        f"{failed:,} writes fail": failed > 0,
        f"{report['fault']}": report["fault"] is not None,
        f"the list fails: {pages}": isinstance(pages, str),
        f"the stream fails: {stream}": isinstance(stream, str) and "implemented" not in stream,
        "too slow": worst(report, "lease_ms_p99") > LEASE_MS_P99_MAX or worst(report, "event_ms_p99") > EVENT_MS_P99_MAX,
    }
    return "; ".join(reason for reason, applies in reasons.items() if applies) or "holds"


def figure(value: object) -> str:
    return f"{value:,.1f}" if isinstance(value, float) else "–"


def row(nodes: int, name: str, report: Report) -> list[str]:
    listed = report.get("list", {})
    return [
        f"{nodes:,}", name, f"{report['cpu_s'] * 1000 / report['successes']:.2f}",
        *map(figure, [worst(report, "lease_ms_p99"), worst(report, "event_ms_p99"), listed.get("pages"), listed.get("stream")]),
        figure(report["snapshot_s"]), figure(report.get("written")), f"{report['disk_bytes'] / report['live_bytes']:.2f}", verdict(report),
    ]


def main() -> None:
    arguments = systems.arguments(__doc__.split("\n\n")[0])
    arguments.number("seconds", "length of a run, which has five compactions", 1500, WINDOW_SECONDS, 6000, fast=160)
    arguments.number("memory", "MiB for each member, with its page cache; needs Docker; 0 is no limit", 0, 0, 2**20)
    arguments.add_argument("--nodes", type=int, nargs="+", default=[10_000], metavar="N", help="sizes of the Kubernetes cluster")
    arguments.add_argument(
        "--disturb", nargs="*", choices=["list", "snapshot", "failover"], default=["list", "snapshot", "failover"],
        help="what happens beside the writes (default all)",
    )
    # etcdctl syncs its whole file at once. On the members' disk, that stops their logs for a second, whichever store they run.
    arguments.add_argument(
        "--snapshot-dir", default="/dev/shm", metavar="DIRECTORY",
        help="where the snapshot is saved; it should not be on the members' disk (default %(default)s)",
    )
    args = arguments.parse_all()
    reports: dict[tuple[int, str], Report] = {}
    for number, nodes in enumerate(args.nodes):
        names = list(systems.binaries(args))
        for name in reversed(names) if number % 2 else names:
            cluster = systems.cluster(args, name, MEMBERS)
            cluster.memory_mib_max = args.memory or None
            with cluster:
                reports[nodes, name] = Run(args, cluster, nodes).measure()
            script.say("  " + " | ".join(row(nodes, name, reports[nodes, name])))
    head = [
        "Kubernetes nodes", "system", "CPU per write, ms", "worst p99 of a Lease, ms", "of an event, ms", "list, s", "stream, s",
        "snapshot, s", "bytes written per byte", "disk per live byte", "verdict",
    ]
    rows = [row(nodes, name, report) for (nodes, name), report in reports.items()]
    disturbances = ", ".join(args.disturb) or "only writes"
    method = f"- {MEMBERS} members and the client on this machine; runs of {args.seconds} s with: {disturbances}"
    script.publish(args, [*machine.describe(args.data), systems.describe(args), method, "", *table(head, rows)], reports)


if __name__ == "__main__":
    script.run(main)
