"""Measures what grows with the number of keys, on one node and next to etcd: loading, counts, a diff, du, a join, a prefix delete."""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import time

import checks
import clusters
import loads
import machine
import script
import systems
import usage
from tables import table
from usage import Report

PREFIX = "keys/"
PARTS = ["read", "du", "join", "delete"]
# The larger store, and the larger delete, as multiples of --keys.
STORE_FACTOR = 10
DELETE_FACTOR = 5
VALUE_BYTES = 500
DELETED_VALUE_BYTES = 250
LOADERS = 8
PAGE_KEYS = 500
# Each adds a key between the earlier revision and the current one.
LATER_REVISIONS = 1_000
REPEATS = 5
# How long other writes are observed after the answer to a delete, for each million keys.
AFTER_DELETE_SECONDS = 10
STEP_SECONDS_MAX = 1800
JOIN_POLL_SECONDS = 0.02
# The separator decides which shape the same keys have: 16 evenly spread digits after the prefix.
DU_QUERIES = {
    "one folder": "prefix=",
    "large and small folders": f"prefix={PREFIX}&separator=7",
    "mostly small folders": f"prefix={PREFIX}&separator=77",
    "no separator": f"prefix={PREFIX}",
    "no separator, by writes": f"prefix={PREFIX}&sort=writes",
    "no separator, exact": f"prefix={PREFIX}&exact=true",
}
# So that a slow answer becomes a figure, not an error.
PATIENT = {"VAULTDB_REQUEST_TIMEOUT_MS": "60s"}


class Store:
    """One node with `keys` keys. Its methods add to `figures`, by the name of the row."""

    def __init__(self, args: argparse.Namespace, cluster: clusters.Cluster, keys: int, figures: dict[str, float]) -> None:
        self.args = args
        self.cluster = cluster
        self.keys = keys
        self.figures = figures

    def run(self, operation: str, **options: object) -> Report:
        flags = [f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}") for name, value in options.items()]
        command = [self.args.etcd_load, operation, "--endpoint", self.cluster.etcd_endpoint(0), "--prefix", PREFIX, *flags]
        report: Report = loads.run(command, STEP_SECONDS_MAX)
        return report

    def fill(self, value_bytes: int) -> Report:
        def load() -> Report:
            return self.run("fill", keys=self.keys, value_size=value_bytes, connections=LOADERS, scatter=True)

        return usage.measure(self.cluster, load, "written_keys")

    def time(self, row: str, expected: int, operation: str, **options: object) -> None:
        report = self.run(operation, repeats=REPEATS, **options)
        if report["count"] != expected:
            raise checks.Failed(f"{row}: the count is {report['count']} instead of {expected}")
        self.figures[f"{row}, ms"] = report["latency_us_p50"] / 1000

    def read(self, loaded: int) -> None:
        """`loaded`: the revision after the fill."""
        self.time("count_only", self.keys, "count")
        self.time(f"first page of {PAGE_KEYS} with count", self.keys, "page", page=PAGE_KEYS)
        last = self.run("fill", first=self.keys, keys=LATER_REVISIONS, pairs=1, value_size=VALUE_BYTES, scatter=True)["revision"]
        self.time(f"count_only, {LATER_REVISIONS:,} revisions earlier", self.keys, "count", revision=loaded)
        self.time(f"first page, {LATER_REVISIONS:,} revisions earlier", self.keys, "page", page=PAGE_KEYS, revision=loaded)
        if isinstance(self.cluster, clusters.VaultDb):
            self.figures["diff over one revision, ms"] = 1000 * statistics.median(self.diff(last) for _ in range(REPEATS))

    def get(self, target: str) -> tuple[bytes, float]:
        """The answer, and the seconds that it took."""
        with contextlib.closing(self.cluster.connect(0, STEP_SECONDS_MAX)) as connection:
            begin = time.monotonic()
            connection.request("GET", target)
            return connection.getresponse().read(), time.monotonic() - begin

    def du(self, query: str) -> float:
        answer, seconds = self.get(f"/v1/usage?{query}")
        if json.loads(answer).get("total", {}).get("keys") != self.keys:
            raise checks.Failed(f"du does not count {self.keys} keys: {answer[:200]!r}")
        return seconds

    def diff(self, revision: int) -> float:
        answer, seconds = self.get(f"/v1/diff?prefix={PREFIX}&from={revision - 1}&to={revision}")
        if len(json.loads(answer).get("changes", [])) != 1:
            raise checks.Failed(f"the diff does not have one change: {answer[:200]!r}")
        return seconds

    def revision(self, node: int) -> int:
        status = checks.wait_until("the status", clusters.START_SECONDS_MAX, lambda: clusters.ask(self.cluster.url(node, "/status")))
        return int(status["store"]["revision"])

    def join(self) -> None:
        cluster = self.cluster
        cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        os.sync()
        begin = time.monotonic()
        cluster.add_node()
        checks.wait_until("the new node is a voter", STEP_SECONDS_MAX, cluster.formed, JOIN_POLL_SECONDS)
        # A voter may still lack thousands of entries, and here each has 100 keys.
        checks.wait_until("the new node has all keys", STEP_SECONDS_MAX, lambda: self.revision(1) == self.revision(0), JOIN_POLL_SECONDS)
        seconds = time.monotonic() - begin
        # Only now, because the snapshot for the new node has moved the write buffers into files.
        cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        files, copy = os.path.join(cluster.directory, "node0", "rocksdb"), os.path.join(cluster.directory, "copy")
        os.sync()
        begin = time.monotonic()
        subprocess.run(["cp", "-r", "--reflink=never", files, copy], timeout=STEP_SECONDS_MAX, check=True)
        os.sync()
        copy_seconds, mib = time.monotonic() - begin, usage.disk_bytes(copy) / 2**20
        self.figures |= {
            "files of the store, MiB": mib, "a node joins, s": seconds, "a node joins, MiB/s": mib / seconds,
            "cp and sync, MiB/s": mib / copy_seconds, "join, % of the rate of cp and sync": 100 * copy_seconds / seconds,
        }

    def grow(self) -> None:
        report = self.fill(VALUE_BYTES)
        self.figures["loading: CPU per key, µs"] = report["server_cpu_us"]
        self.figures["memory after loading, MiB"] = self.cluster.memory_mib()[0][0]
        if "du" in self.args.parts and isinstance(self.cluster, clusters.VaultDb):
            for shape, query in DU_QUERIES.items():
                self.figures[f"du: {shape}, ms"] = 1000 * statistics.median(self.du(query) for _ in range(REPEATS))
        if "read" in self.args.parts:
            self.read(report["revision"])
        if "join" in self.args.parts and isinstance(self.cluster, clusters.VaultDb):
            self.join()

    def delete(self) -> None:
        self.fill(DELETED_VALUE_BYTES)
        report = self.run("delete", duration=f"{max(AFTER_DELETE_SECONDS * self.keys // 1000, 100)}ms")
        if report["count"] != self.keys:
            raise checks.Failed(f"the delete counted {report['count']} keys instead of {self.keys}")
        self.figures |= {
            "the delete, s": report["delete_s"], "longest wait of another write, s": report["latency_us_max"] / 1e6,
            "peak memory, MiB": self.cluster.memory_mib()[0][1],
        }
        # Before the next key is written: a lock waits for every older key under its prefix.
        self.time("a lock under the prefix", 0, "lock")
        self.run("fill", first=10**16 - 1, keys=1)
        self.time("first key, behind all deleted ones", 1, "page", page=1)


def measure(args: argparse.Namespace, title: str, sizes: list[int], deletes: bool, cells: dict[str, dict[str, float]]) -> list[str]:
    """A table with a column for each size and system. A system that fails keeps the figures that it has reached."""
    columns: dict[tuple[str, int], dict[str, float]] = {}
    notes = []
    for keys in sizes:
        for name in systems.binaries(args):
            script.say(f"{title}: {name}, {keys:,}")
            cluster = systems.cluster(args, name, 1)
            cluster.settings = cluster.settings | PATIENT
            store = Store(args, cluster, keys, columns.setdefault((name, keys), {}))
            try:
                with cluster:
                    store.delete() if deletes else store.grow()
            except checks.Failed as error:
                notes.append(f"- FAILED: {name}, {keys:,} keys: {error}")
            cells[f"{title}: {name}, {keys}"] = store.figures
    loading = "loading: CPU per key, µs"
    for name in systems.binaries(args):
        small, large = (columns[name, keys] for keys in sizes)
        if loading in small and large.get(loading):
            large["loading: CPU per key, the smaller store / this one"] = small[loading] / large[loading]
    rows = [
        [row, *(cell(figures.get(row)) for figures in columns.values())]
        for row in dict.fromkeys(row for figures in columns.values() for row in figures)
    ]
    return ["", *table([title, *(f"{name}, {keys:,}" for name, keys in columns)], rows), *([""] if notes else []), *notes]


def cell(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def main() -> int:
    arguments = systems.arguments(__doc__)
    meaning = f"keys of the smaller store and delete; the larger ones have {STORE_FACTOR} and {DELETE_FACTOR} times as many"
    arguments.number("keys", meaning, 200_000, 1, 10_000_000, fast=20_000)
    arguments.add_argument("--parts", type=script.some_of(PARTS), default=",".join(PARTS), help="some of %(default)s")
    args = arguments.parse_all()
    lines = [
        *machine.describe(args.data), systems.describe(args),
        f"- one node at a time; random values of {VALUE_BYTES} bytes, for deletes {DELETED_VALUE_BYTES}; times in ms are medians"
        f" of {REPEATS} requests",
    ]
    cells: dict[str, dict[str, float]] = {}
    if {"read", "du", "join"} & set(args.parts):
        lines += measure(args, "stored keys", [args.keys, STORE_FACTOR * args.keys], False, cells)
    if "delete" in args.parts:
        lines += measure(args, "deleted keys", [args.keys, DELETE_FACTOR * args.keys], True, cells)
    script.publish(args, lines, cells)
    return int(any(line.startswith(f"- FAILED: {systems.THIS}") for line in lines))


if __name__ == "__main__":
    script.run(main)
