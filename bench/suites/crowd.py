"""Measures a quiet client beside one that runs wild, on three nodes over gRPC and next to etcd.

Each load gets new clusters. Those of all systems run at the same time, and the rounds alternate between them.
"""

import argparse
import contextlib
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import loads
import machine
import script
import systems
import usage
from clusters import Cluster
from systems import THIS
from tables import median, ratio, table
from usage import Report

NODES = 3
WARMUP_SECONDS = 1.0
IDLE_SECONDS = 1.0


class Load(NamedTuple):
    title: str
    kind: str
    in_flight: int
    channels: int = NODES
    value_bytes: int = 100
    is_at_leader: bool = False


LOADS = {
    "values": Load("48 puts of 1 MB", "puts", 48, value_bytes=10**6),
    "compares": Load("12 transactions that compare 10,000 keys", "compares", 12),
    "flood": Load("6,000 small puts at the leader", "puts", 6_000, is_at_leader=True),
    "listings": Load("12 listings of all keys", "listings", 12),
    "watchers": Load("one writer, 2,000 watch streams", "watchers", 1),
    "rounds": Load("one writer that waits for 2,000 watch streams", "rounds", 1),
    "queue": Load("a queue, 16 at once", "queue", 16),
    "ranges": Load("64 reads of 10 keys", "ranges", 64),
    "lock": Load("32 contenders for a lock", "lock", 32),
    "sorts": Load("12 sorts of 10,000 keys", "sorts", 12),
    "connections": Load("1,200 small puts on 300 connections", "puts", 1_200, channels=300),
}


def endpoints(cluster: Cluster) -> str:
    return ",".join(map(cluster.etcd_endpoint, range(NODES)))


def quiet(args: argparse.Namespace, cluster: Cluster, time: tuple[float, float]) -> Report:
    report: Report = loads.etcd(args.etcd_load, endpoints(cluster), 1, time, NODES, "quiet")
    return report


def measure(args: argparse.Namespace, cluster: Cluster, load: Load) -> Report:
    """The two clients are separate processes. The p99 of the quiet one is the worst of its puts, gets and events."""
    idle_us = quiet(args, cluster, (IDLE_SECONDS, 0))["latency_us_p50"]
    time, flags = (args.seconds, WARMUP_SECONDS), ["--kind", load.kind, "--value-size", str(load.value_bytes)]
    targets = cluster.etcd_endpoint(cluster.wait_leader()) if load.is_at_leader else endpoints(cluster)
    cpu_before = sum(cluster.cpu_seconds())
    with ThreadPoolExecutor(1) as pool:
        beside = pool.submit(quiet, args, cluster, time)
        busy: Report = loads.etcd(args.etcd_load, targets, load.in_flight, time, load.channels, "crowd", flags)
    puts = beside.result()
    parts = [puts, puts["gets"], puts["events"]]
    p99_us = max(part["latency_us_p99"] or 0 for part in parts)
    failures = sum(part["requests"] - part["successes"] for part in parts) + bool(puts["watch_failure"])
    cluster.wait_idle(usage.IDLE_SECONDS_MAX)
    # This includes the warm-up, the quiet client, and the work that the load leaves behind.
    busy["cpu_us"] = 1e6 * (sum(cluster.cpu_seconds()) - cpu_before) / max(busy["requests_per_s"] * sum(time), 1)
    return busy | {"quiet": puts, "quiet_p99_ms": p99_us / 1000, "quiet_slowdown": p99_us / idle_us, "quiet_failures": failures}


def alternate(args: argparse.Namespace, load: Load) -> dict[str, list[Report]]:
    reports: dict[str, list[Report]] = {name: [] for name in systems.binaries(args)}
    with contextlib.ExitStack() as stack:
        running = {name: stack.enter_context(systems.cluster(args, name, NODES)) for name in reports}
        for cluster in running.values():
            loads.etcd(args.etcd_load, endpoints(cluster), 1, (0.1, 0), 1, "get", ["--prefill"])
            cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        for number in range(args.rounds):
            for name in reports if number % 2 == 0 else reversed(reports):
                reports[name].append(report := measure(args, running[name], load))
                script.say(f"  {name}, {load.title}: {report['requests_per_s']:.1f}/s, quiet p99 {report['quiet_p99_ms']:.1f} ms")
    return reports


def row(load: Load, name: str, reports: dict[str, list[Report]]) -> list[str]:
    own = reports[name]
    return [
        load.title if name == THIS else "", name, f"{median(own, 'requests_per_s'):,.1f}",
        "" if name == THIS else ratio(reports[THIS], own, "requests_per_s"), str(sum(each["requests"] - each["successes"] for each in own)),
        f"{median(own, 'cpu_us'):,.0f}", "" if name == THIS else ratio(own, reports[THIS], "cpu_us"),
        f"{median(own, 'quiet_p99_ms'):,.1f}", f"{median(own, 'quiet_slowdown'):,.0f}", str(sum(each["quiet_failures"] for each in own)),
    ]


def main() -> None:
    arguments = systems.arguments(__doc__.split("\n\n")[0])
    arguments.number("rounds", "rounds of each load on each system", 2, 1, 100, fast=1)
    arguments.number("seconds", "length of a round", 10.0, 1, 3600, fast=4.0)
    arguments.add_argument("--loads", type=script.some_of(list(LOADS)), default=",".join(LOADS), help="some of %(default)s")
    args = arguments.parse_all()
    lines = [
        *machine.describe(args.data), systems.describe(args),
        f"- {NODES} nodes with 100,000 keys; medians of {args.rounds} alternating rounds of {args.seconds:g} s",
    ]
    results = {load: alternate(args, LOADS[load]) for load in args.loads}
    head = [
        "the busy client", "", "rate", f"{THIS} / this", "errors", "CPU µs", f"this / {THIS}", "quiet p99, ms", "p99 / idle median",
        "quiet failures",
    ]
    rows = [row(LOADS[load], name, reports) for load, reports in results.items() for name in reports]
    flat = {(load, name): found for load, reports in results.items() for name, found in reports.items()}
    script.publish(args, [*lines, "", *table(head, rows)], flat)


if __name__ == "__main__":
    script.run(main)
