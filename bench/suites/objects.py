"""Measures three nodes under a load like that of Kubernetes, and under puts of 100 bytes, over gRPC and next to etcd.

The clusters of all systems run at the same time, and loads alternate between them, so that disturbances of the machine affect all.
"""

import argparse
import contextlib
import os
import statistics
from collections.abc import Iterator

import loads
import machine
import script
import systems
import usage
from clusters import Cluster
from systems import ETCD, THIS
from tables import errors, median, ratio, table
from usage import Report

NODES = 3
IN_FLIGHT = 128
LOADS = ["objects", "latency", "puts"]
LATENCY_WARMUP_SECONDS = 0.5
# Threads that use less than this share of the processor time in every build get no row.
THREAD_SHARE_MIN = 0.005
# load, name, field, divisor, digits
ROWS = [
    ("objects", "objects: writes/s", "requests_per_s", 1, 0),
    ("objects", "CPU of all nodes per write, µs", "server_cpu_us", 1, 0),
    ("objects", "written to the device per write, KiB", "device_bytes", 1024, 1),
    ("objects", "CPU of the client per write, µs", "client_cpu_us_per_request", 1, 0),
    ("latency", "objects at a fixed rate: writes/s", "requests_per_s", 1, 0),
    ("latency", "write latency p50, ms", "latency_us_p50", 1000, 1),
    ("latency", "write latency p99, ms", "latency_us_p99", 1000, 1),
    ("latency", "watch delay p99, ms", "watch_delay_us_p99", 1000, 1),
    ("puts", "puts of 100 bytes: writes/s", "requests_per_s", 1, 0),
    ("puts", "CPU of all nodes per put, µs", "server_cpu_us", 1, 1),
    ("puts", "written to the device per put, KiB", "device_bytes", 1024, 1),
    ("puts", "CPU of the client per put, µs", "client_cpu_us_per_request", 1, 1),
]


class Objects:
    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        self.names = list(systems.binaries(args))
        # (load, system) -> one report for each round.
        self.reports: dict[tuple[str, str], list[Report]] = {}

    def load(self, cluster: Cluster, operation: str, seed: int, time: tuple[float, float], flags: list[str]) -> Report:
        endpoints = ",".join(cluster.etcd_endpoint(node) for node in range(NODES))
        flags = ["--seed", str(seed), "--revisions", os.path.join(cluster.directory, "revisions.json"), *flags]
        report: Report = loads.etcd(self.args.etcd_load, endpoints, IN_FLIGHT, time, self.args.channels, operation, flags)
        return report

    @contextlib.contextmanager
    def warm_clusters(self, operation: str, seconds: float) -> Iterator[dict[str, Cluster]]:
        """The first run of objects also creates them."""
        with contextlib.ExitStack() as stack:
            running = {name: stack.enter_context(systems.cluster(self.args, name, NODES)) for name in self.names}
            for name, cluster in running.items():
                script.say(f"  {name}: warming up")
                self.load(cluster, operation, 0, (seconds, 0), [])
                cluster.wait_idle(usage.IDLE_SECONDS_MAX)
            yield running

    def alternate(self, load: str, running: dict[str, Cluster], operation: str, time: tuple[float, float], flags: list[str]) -> None:
        def measure(cluster: Cluster, seed: int) -> Report:
            if load == "objects" and self.args.prelude:
                self.load(cluster, "put", seed, (self.args.prelude, 0), [])
            return usage.measure(cluster, lambda: self.load(cluster, operation, seed, time, flags))

        for number in range(self.args.rounds):
            for name in self.names if number % 2 == 0 else reversed(self.names):
                # No value is written twice to one cluster.
                report = measure(running[name], 1 + LOADS.index(load) + len(LOADS) * number)
                self.reports.setdefault((load, name), []).append(report)
                script.say(f"  {name}, {load}: {report['requests_per_s']:.0f}/s, p99 {report['latency_us_p99'] / 1000:.1f} ms")

    def run(self) -> None:
        seconds, short = self.args.seconds, self.args.seconds / 2
        if {"objects", "latency"} & set(self.args.loads):
            with self.warm_clusters("objects", short) as running:
                self.alternate("objects", running, "objects", (seconds, 0), [])
                if "latency" in self.args.loads and ETCD in running:
                    rate = max(round(median(self.reports["objects", ETCD], "requests_per_s") / 2), 1)
                    self.alternate("latency", running, "objects", (short, LATENCY_WARMUP_SECONDS), ["--rate", str(rate)])
        if "puts" in self.args.loads:
            with self.warm_clusters("put", short / 2) as running:
                self.alternate("puts", running, "put", (short, 0), [])

    def results(self) -> list[str]:
        rows = []
        for load, title, field, divisor, digits in ROWS:
            if (load, THIS) in self.reports and self.reports[load, THIS][0][field] is not None:
                ours, *others = found = [self.reports[load, name] for name in self.names]
                values = [f"{median(each, field) / divisor:,.{digits}f}" for each in found]
                is_rate = field.endswith("_per_s")
                rows.append([title, *values, *(ratio(ours, each, field) if is_rate else ratio(each, ours, field) for each in others)])
        failed = [errors([each for (_, of), found in self.reports.items() if of == name for each in found]) for name in self.names]
        rows.append(["errors", *failed, *("" for _ in self.names[1:])])
        return list(table(["", *self.names, *(f"ratio to {name}" for name in self.names[1:])], rows))

    def threads(self) -> list[str]:
        columns = {key: found for key, found in self.reports.items() if key[0] != "latency" and key[1] != ETCD}
        names = {name for found in columns.values() for report in found for name in report["thread_cpu_us"]}
        means = {
            name: [statistics.mean(report["thread_cpu_us"].get(name, 0) for report in found) for found in columns.values()]
            for name in names
        }
        totals = [sum(column) for column in zip(*means.values(), strict=True)]
        rows = [
            [name.replace("|", " "), *(f"{us:.1f}" for us in means[name])]
            for name in sorted(names, key=means.__getitem__, reverse=True)
            if any(us >= THREAD_SHARE_MIN * total for us, total in zip(means[name], totals, strict=True))
        ]
        return list(table(["CPU of all nodes per write by thread, mean µs", *(f"{load}: {name}" for load, name in columns)], rows))


def main() -> None:
    arguments = systems.arguments(__doc__.split("\n\n")[0])
    arguments.number("rounds", "rounds of each load on each system", 3, 1, 100, fast=2)
    arguments.number("seconds", "length of a round of objects; the other loads take half", 8.0, 0.1, 3600, fast=3.0)
    arguments.number("prelude", "seconds of small puts right before each round of objects", 0.0, 0, 3600)
    arguments.number("channels", "HTTP/2 connections that the writers share", NODES, NODES, IN_FLIGHT)
    arguments.add_argument(
        "--loads", type=script.some_of(LOADS), default=",".join(LOADS),
        help="some of %(default)s; latency needs etcd, and runs objects first",
    )
    args = arguments.parse_all()
    lines = [
        *machine.describe(args.data), systems.describe(args),
        f"- {NODES} nodes of each system and the client on this machine, {IN_FLIGHT} writes in flight; medians of {args.rounds}"
        f" alternating rounds of {args.seconds:g} s (fixed rate and puts: half); ratios within a round: median (min–max)",
    ]
    objects = Objects(args)
    objects.run()
    script.publish(args, [*lines, "", *objects.results(), "", *objects.threads()], objects.reports)


if __name__ == "__main__":
    script.run(main)
