"""Loads far more data into one node than it has memory, overwrites half of it, kills the node, and lets a second one join.

Needs Docker, which limits the memory of the nodes.
"""

import argparse
import concurrent.futures
import os
import shutil
import time

import clusters
import loads
import machine
import script
import usage
from containers import LimitedVaultDb
from tables import errors, table, version
from usage import Report

VALUE_BYTES_MIN = 1_000
VALUE_BYTES_MAX = 20_000
VALUE_BYTES_MEAN = (VALUE_BYTES_MIN + VALUE_BYTES_MAX) // 2
# Clients, and keys in each of their writes. A transaction ends at about 512 KiB.
SINGLE = (64, 1)
BULK = (4, 100)
BESIDE_JOIN = (8, 1)
LOAD_PARTS = 4
# Two nodes with 1.5 times the data each, and their logs.
DISK_FACTOR = 3
DISK_RESERVE_BYTES = 2 * 10**9
STEP_SECONDS_MAX = 3600
READY_POLL_SECONDS = 0.01


class Huge:
    def __init__(self, args: argparse.Namespace, cluster: LimitedVaultDb) -> None:
        self.args = args
        self.cluster = cluster
        self.phases: dict[str, list[Report]] = {}
        self.figures: dict[str, str] = {}
        # Keys 0 to `keys` - 1 exist. A key keeps the size of its value.
        self.keys = 0
        self.live_bytes = 0

    def write(self, phase: str, shape: tuple[int, int], first: int, keys: int, timed: bool = False) -> Report:
        """`timed`: ends after --seconds, even if keys remain."""
        flags = {
            "endpoint": self.cluster.etcd_endpoint(0), "first": first, "keys": keys, "connections": shape[0], "pairs": shape[1],
            "value-size": VALUE_BYTES_MIN, "value-size-max": VALUE_BYTES_MAX, "seed": sum(map(len, self.phases.values())),
        }
        if timed:
            flags["duration"] = f"{round(self.args.seconds * 1000)}ms"
        command = [self.args.etcd_load, "fill", "--scatter", *(f"--{name}={value}" for name, value in flags.items())]
        try:
            report: Report = loads.run(command, STEP_SECONDS_MAX) | {"leader_moved": False}
        finally:
            # Fails with the log if a node has died.
            self.cluster.memory_mib()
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

    def load(self) -> None:
        total = max(round(self.args.gigabytes * 1e9 / VALUE_BYTES_MEAN), 100)
        empty = self.add("single puts, empty store", SINGLE, total // 10, timed=True)
        for part in range(1, LOAD_PARTS + 1):
            self.add(f"loading, part {part} of {LOAD_PARTS}", BULK, total * part // LOAD_PARTS - self.keys)
        full = self.add("single puts, full store", SINGLE, total // 10, timed=True)
        self.record("rate of single puts, full / empty store", f"{full['pairs_per_s'] / empty['pairs_per_s']:.2f}")
        self.record("live keys and values, GB", f"{self.live_bytes / 1e9:.2f}")
        overwritten = self.write("overwriting half", BULK, 0, self.keys // 2)
        self.record_disk("right after overwriting", full["revision"], overwritten)
        time.sleep(self.args.settle)
        self.record_disk(f"{self.args.settle} s later", full["revision"], overwritten)
        again = self.write("single puts, overwriting", SINGLE, self.keys // 2, total // 10, timed=True)
        self.record("rate of single puts, overwriting / empty store", f"{again['pairs_per_s'] / empty['pairs_per_s']:.2f}")

    def record_disk(self, moment: str, before: int, overwritten: Report) -> None:
        """History is the old values that can still be read. The revisions after `before` replaced equal shares of them."""
        oldest = clusters.wait_until("the status", clusters.START_SECONDS_MAX, lambda: self.cluster.status(0))["store"]["oldest_revision"]
        history = overwritten["written_bytes"] * (overwritten["revision"] - max(oldest, before)) / (overwritten["revision"] - before)
        used = usage.disk_bytes(os.path.join(self.cluster.directory, "node0"))
        share = f"{used / (self.live_bytes + history):.2f} times the live data and {history / 1e9:.2f} GB of history"
        self.record(f"on disk {moment}", f"{used / 1e9:.2f} GB, {share}")

    def restart(self) -> None:
        self.record("peak memory before the kill, MiB", f"{self.cluster.memory_mib()[0][1]:.0f}")
        self.cluster.processes[0].kill()
        self.cluster.processes[0].wait(clusters.STOP_SECONDS_MAX)
        begin = time.monotonic()
        self.cluster.processes[0] = self.cluster.spawn(0)
        clusters.wait_until("a write after the kill", STEP_SECONDS_MAX, self.accepts_writes, READY_POLL_SECONDS)
        self.record("first write after kill -9, with the start of the container, s", f"{time.monotonic() - begin:.2f}")

    def accepts_writes(self) -> bool:
        if self.cluster.processes[0].poll() is not None:
            raise clusters.Failed(f"the node exited\n{self.cluster.log_tails()}")
        return clusters.ask(self.cluster.url(0, "/key"), {"k": "v"}) is not None

    def join(self) -> None:
        begin = time.monotonic()
        self.cluster.nodes = 2
        self.cluster.processes.append(self.cluster.spawn(1))
        stopped = False

        def keep_writing() -> None:
            first = 0
            while not stopped:
                first += self.write("single puts during the join", BESIDE_JOIN, first, self.keys - first, timed=True)["written_keys"]
                first %= self.keys

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writing = pool.submit(keep_writing)
            try:
                clusters.wait_until("the second node is a voter", STEP_SECONDS_MAX, lambda: writing.done() or self.cluster.formed())
                seconds = time.monotonic() - begin
            finally:
                stopped = True
            writing.result()
        self.record("a second node is a voter after, s", f"{seconds:.1f} ({self.live_bytes / 2**20 / seconds:.0f} MiB/s of live data)")
        self.record("peak memory of both nodes, MiB", ", ".join(f"{peak:.0f}" for _, peak in self.cluster.memory_mib()))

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
    arguments.number("memory", "limit of each node in MiB", 1024, 64, 2**20)
    arguments.number("seconds", "longest length of a measurement of single puts", 15.0, 0.1, 3600, fast=2.0)
    arguments.number("settle", "seconds without writes before the disk is measured again", 30, 0, 3600, fast=3)
    args = arguments.parse_all()
    needed, free = DISK_FACTOR * args.gigabytes * 1e9 + DISK_RESERVE_BYTES, shutil.disk_usage(args.data).free
    if free < needed:
        raise clusters.Failed(f"{args.data} has {free / 1e9:.0f} GB free and needs {needed / 1e9:.0f}: lower --gigabytes")
    lines = [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} with its defaults in containers of {args.memory} MiB; {args.gigabytes:g} GB of random values of"
        f" {VALUE_BYTES_MIN:,} to {VALUE_BYTES_MAX:,} bytes in random key order; {SINGLE[0]} clients for single puts,"
        f" {BESIDE_JOIN[0]} during the join",
    ]
    huge = Huge(args, LimitedVaultDb(args.vaultdb, os.path.join(args.data, "nodes"), args.memory))
    try:
        with huge.cluster:
            huge.load()
            huge.restart()
            huge.join()
    finally:
        script.publish(args, [*lines, "", *huge.tables()], huge.phases | huge.figures)


if __name__ == "__main__":
    script.run(main)
