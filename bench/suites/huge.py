"""Loads far more data into three nodes than they have memory, then overwrites, compacts, backs up, kills all, and replaces a disk.

Needs Docker, which limits the memory of the nodes. Their logs stay in target/bench/huge.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator

import checks
import clusters
import loads
import machine
import script
import usage
from endpoint import Endpoint
from tables import errors, table, version
from usage import Report

NODES = 3
PREFIX = "/registry/pods/"
VALUE_BYTES_MIN = 4_000
VALUE_BYTES_MAX = 12_000
VALUE_BYTES_MEAN = (VALUE_BYTES_MIN + VALUE_BYTES_MAX) // 2
# Each shape has the number of clients, and of keys in each write. A transaction ends at about 512 KiB.
SINGLE = (64, 1)
BULK = (4, 100)
BACKGROUND = (2, 1)
LOAD_PARTS = 4
# The values compress to half. Replaced values and the log take the rest.
DISK_FACTOR = 0.9 * NODES
DISK_RESERVE_BYTES = 2 * 10**9
STEP_SECONDS_MAX = 3600
READY_POLL_SECONDS = 0.01
SLOW_SYNC_SECONDS = "0.25"


class Huge:
    def __init__(self, args: argparse.Namespace, cluster: clusters.Cluster) -> None:
        self.args = args
        self.cluster = cluster
        self.phases: dict[str, list[Report]] = {}
        self.figures: dict[str, str] = {}
        # Keys 0 to `keys` - 1 exist. A key keeps the size of its value.
        self.keys = 0
        self.live_bytes = 0
        self.leader = 0

    def write(self, phase: str, shape: tuple[int, int], first: int, keys: int, timed: bool = False) -> Report:
        """With `timed`, the load ends after --seconds, even if keys remain."""
        flags = {
            "endpoint": self.cluster.etcd_endpoint(self.leader), "prefix": PREFIX, "first": first, "keys": keys,
            "connections": shape[0], "pairs": shape[1], "value-size": VALUE_BYTES_MIN, "value-size-max": VALUE_BYTES_MAX,
            "seed": sum(map(len, self.phases.values())),
        }
        if timed:
            flags["duration"] = f"{round(self.args.seconds * 1000)}ms"
        command = [self.args.etcd_load, "fill", "--scatter", "--compressible", *(f"--{name}={value}" for name, value in flags.items())]
        report: Report = loads.run(command, STEP_SECONDS_MAX) | {"leader_moved": False}
        self.phases.setdefault(phase, []).append(report)
        script.say(f"  {phase}: {report['pairs_per_s']:,.0f} keys/s, longest write {report['latency_us_max'] / 1e6:.2f} s")
        return report

    def add(self, phase: str, shape: tuple[int, int], keys: int, timed: bool = False) -> Report:
        report = self.write(phase, shape, self.keys, keys, timed)
        self.keys += report["written_keys"]
        self.live_bytes += report["written_bytes"]
        return report

    def record(self, name: str, value: str) -> None:
        self.figures[name] = value
        script.say(f"  {name}: {value}")

    def call(self, node: int, method: str, body: dict[str, object]) -> Report:
        """Calls the etcd API."""
        url = f"http://{self.cluster.etcd_endpoint(node)}/v3/{method}"
        response: Report = checks.wait_until(url, clusters.START_SECONDS_MAX, lambda: clusters.ask(url, body))
        return response

    def term(self) -> int:
        return int(self.call(self.leader, "maintenance/status", {})["raftTerm"])

    def slow_syncs(self) -> int:
        """Counts the slow syncs of the leader's Raft log since the leader has started."""
        with contextlib.closing(self.cluster.connect(self.leader, clusters.START_SECONDS_MAX)) as connection:
            connection.request("GET", "/metrics")
            page = connection.getresponse().read().decode()
        buckets = dict(re.findall(r'^vaultdb_wal_fsync_duration_seconds_bucket\{le="(.*)"\} (\d+)', page, re.M))
        return int(buckets["+Inf"]) - int(buckets[SLOW_SYNC_SECONDS])

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Records what a step has cost, and fails if a node then lacks a key."""
        self.leader = self.cluster.wait_leader()
        begin = time.monotonic()
        term = self.term()
        slow_syncs = self.slow_syncs()
        try:
            yield
        finally:
            # The logs explain an election, but they are deleted with the data.
            for node in range(NODES):
                shutil.copy(self.cluster.log(node), self.args.data)
            # This fails with the log if a node has died.
            peak = max(peak for _, peak in self.cluster.memory_mib())
        costs = [
            f"{time.monotonic() - begin:.0f} s", f"{self.term() - term} elections",
            f"{self.slow_syncs() - slow_syncs} syncs over {SLOW_SYNC_SECONDS} s", f"peak memory {peak:.0f} MiB",
            f"{usage.disk_bytes(self.cluster.directory) / NODES / 1e9:.1f} GB on each disk",
        ]
        self.record(name, ", ".join(costs))
        self.check_keys()

    def check_keys(self) -> None:
        # The keys end in digits, which sort before the colon.
        first, end = (base64.b64encode(key.encode()).decode() for key in (PREFIX, PREFIX + ":"))
        for node in range(NODES):
            count = int(self.call(node, "kv/range", {"key": first, "range_end": end, "count_only": True}).get("count", 0))
            if count != self.keys:
                raise checks.Failed(f"node {node} has {count} keys instead of {self.keys}")

    @contextlib.contextmanager
    def under_load(self, phase: str) -> Iterator[None]:
        has_ended = threading.Event()

        def keep_writing() -> None:
            first = 0
            while not has_ended.is_set():
                first += self.write(phase, BACKGROUND, first, self.keys - first, timed=True)["written_keys"]
                first %= self.keys

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writing = pool.submit(keep_writing)
            try:
                yield
            finally:
                has_ended.set()
            writing.result()

    def load(self) -> None:
        total = max(round(self.args.gigabytes * 1e9 / VALUE_BYTES_MEAN), 100)
        with self.step("loading"):
            empty = self.add("single puts, empty store", SINGLE, total // 10, timed=True)
            for part in range(1, LOAD_PARTS + 1):
                self.add(f"loading, part {part} of {LOAD_PARTS}", BULK, total * part // LOAD_PARTS - self.keys)
            # The empty store had no compactions left over from a bulk load, either.
            time.sleep(self.args.settle)
            full = self.add("single puts, full store", SINGLE, total // 10, timed=True)
        self.record("live keys and values, GB", f"{self.live_bytes / 1e9:.2f}")
        self.record("rate of single puts, full / empty store", f"{full['pairs_per_s'] / empty['pairs_per_s']:.2f}")
        with self.step("overwriting and compacting"):
            overwritten = self.write("overwriting", BULK, 0, round(self.keys * self.args.overwrite))
            self.call(self.leader, "kv/compaction", {"revision": overwritten["revision"]})
            time.sleep(self.args.settle)
            again = self.write("single puts, overwriting", SINGLE, self.keys // 2, total // 10, timed=True)
        self.record("rate of single puts, overwriting / empty store", f"{again['pairs_per_s'] / empty['pairs_per_s']:.2f}")

    def back_up(self) -> None:
        """The command verifies the backup as it arrives, so it need not be kept."""
        with self.step("backup"):
            command = [self.args.vaultdb, "backup", "save", "-", "--endpoints", self.cluster.endpoint(self.leader)]
            subprocess.run(command, stdout=subprocess.DEVNULL, timeout=STEP_SECONDS_MAX, check=True)

    def restart_all(self) -> None:
        with_snapshots = self.restart(keeps_snapshots=True)
        self.record("first write after kill -9 of all, with the start of the containers, s", f"{with_snapshots:.2f}")
        without_snapshots = self.restart(keeps_snapshots=False)
        self.record("the same without snapshots, s", f"{without_snapshots:.2f}")

    def restart(self, keeps_snapshots: bool) -> float:
        """Kills and starts all nodes. Returns the seconds until the first write succeeds.

        A real node lacks the files of its snapshot if its disk is half full, or if most of them are outdated.
        """
        for node in range(NODES):
            self.cluster.kill(node)
            if not keeps_snapshots:
                shutil.rmtree(os.path.join(self.cluster.directory, f"node{node}", "snapshots"))
        begin = time.monotonic()
        for node in range(NODES):
            self.cluster.restart(node)
        checks.wait_until("a write after the kill", STEP_SECONDS_MAX, self.accepts_writes, READY_POLL_SECONDS)
        seconds = time.monotonic() - begin
        self.check_keys()
        return seconds

    def accepts_writes(self) -> bool:
        return self.cluster.formed() and clusters.ask(self.cluster.url(0, "/key"), {"k": "v"}) is not None

    def replace_disk(self) -> None:
        with self.step("rebuilding a lost disk"), self.under_load("single puts during the rebuild"):
            follower = 2 if self.leader == 1 else 1
            self.cluster.kill(follower)
            shutil.rmtree(os.path.join(self.cluster.directory, f"node{follower}"))
            self.cluster.restart(follower)
            node = Endpoint("127.0.0.1", self.cluster.client_port + follower, clusters.ASK_SECONDS_MAX)
            checks.wait_until("the node is a voter again", STEP_SECONDS_MAX, lambda: self.cluster.formed() and node.is_ready())

    def tables(self) -> list[str]:
        rows = []
        for phase, reports in self.phases.items():
            seconds, keys, size = (sum(each[field] for each in reports) for field in ("duration_s", "written_keys", "written_bytes"))
            p99, longest = (max(each[field] for each in reports) / 1000 for field in ("latency_us_p99", "latency_us_max"))
            numbers = (seconds, keys / seconds, size / seconds / 1e6, p99, longest)
            rows.append([phase, *(f"{each:,.0f}" for each in numbers), errors(reports)])
        head = ["", "s", "keys/s", "MB/s", "p99, ms", "longest write, ms", "errors, retried"]
        return [*table(head, rows), "", *table(["", "result"], [list(each) for each in self.figures.items()])]


def main() -> None:
    arguments = script.Arguments(__doc__, "etcd-load", fast=True)
    arguments.number("gigabytes", "keys and values to load", 20.0, 0.01, 10_000, fast=1.0)
    arguments.number("overwrite", "share of the keys to overwrite", 0.5, 0.01, 1)
    arguments.number("memory", "limit of each node in MiB", 1024, 64, 2**20)
    arguments.number("seconds", "longest length of a measurement of single puts", 15.0, 0.1, 3600, fast=2.0)
    arguments.number("settle", "seconds without writes between a bulk load and such a measurement", 30, 0, 3600, fast=3)
    args = arguments.parse_all()
    needed = DISK_FACTOR * args.gigabytes * 1e9 + DISK_RESERVE_BYTES
    free = shutil.disk_usage(args.data).free
    if free < needed:
        raise checks.Failed(f"{args.data} has {free / 1e9:.0f} GB free and needs {needed / 1e9:.0f}: lower --gigabytes")
    lines = [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} with its defaults in {NODES} containers of {args.memory} MiB; {args.gigabytes:g} GB of values of"
        f" {VALUE_BYTES_MIN:,} to {VALUE_BYTES_MAX:,} bytes in random key order; {SINGLE[0]} clients for single puts,"
        f" {BACKGROUND[0]} during the rebuild",
    ]
    directory = os.path.realpath(os.path.join(args.data, "nodes"))
    huge = Huge(args, clusters.VaultDbAsEtcd(os.path.realpath(args.vaultdb), NODES, directory, memory_mib_max=args.memory))
    try:
        with huge.cluster:
            huge.load()
            huge.back_up()
            huge.restart_all()
            huge.replace_disk()
    finally:
        script.publish(args, [*lines, "", *huge.tables()], huge.phases | huge.figures)


if __name__ == "__main__":
    script.run(main)
