"""Measures writes and linearizable reads over gRPC with a delay between the nodes, next to etcd.

The clusters of all systems run at the same time, and each load alternates between them. Clients reach their nodes without a delay.
"""

import argparse
import collections
import contextlib
import itertools
import re
from typing import NamedTuple

import delayed
import loads
import machine
import script
import systems
from delayed import SITES, Delayed, Layout
from tables import errors, median, ratio, table
from usage import Report

LOADS = {"lead": "writes at the leader", "put": "writes", "get": "reads", "mix": "reads beside writes"}
ROWS = [
    "0:3:put:1,256", "0:3:get:64",
    "2,20:3:lead:1", "2,20:3:put:6,256,1000/s", "2,20:3:get,mix:6", "20:3:get:256,1000/s",
    "2,20:5:lead,get:6", "2,20:5:put:64",
    "sites:5:lead,get:6", "sites:5:put:6,64",
    "2+disk,20+disk:3:put:6,64",
]
ROWS_HELP = (
    "each is NETWORK:NODES:LOAD:CLIENTS, and commas give all combinations. NETWORK: a round trip in ms, or sites; +disk adds a slow disk."
    f" NODES: 3, 5 or 7. LOAD: {', '.join(f'{name} ({text})' for name, text in LOADS.items())}. CLIENTS: a number, or N/s for an open loop."
    f" The default is {' '.join(ROWS)}"
)
ROW = re.compile(rf"({SITES}|\d+(?:\.\d+)?)(\+disk)?:([357]):({'|'.join(LOADS)}):([1-9]\d*)(/s)?")
READ_KEYS = 1000
MIX_WRITERS = 6
OPEN_LOOP_CLIENTS = 256
# Clients that share a connection send their requests together, which would hide that one waits for another's round trip.
CHANNELS_MAX = 12
WARMUP_SECONDS = 0.3
WARMUP_ROUND_TRIPS = 10


class Row(NamedTuple):
    layout: Layout
    load: str
    # In an open loop, the requests per second.
    clients: int
    is_open: bool

    def cells(self) -> list[str]:
        network, nodes, slow_disk = self.layout
        place = (network if network == SITES else f"{network} ms") + (", slow disk" if slow_disk else "")
        return [place, str(nodes), LOADS[self.load], f"{self.clients}{'/s' if self.is_open else ''}"]


def parse_rows(text: str) -> list[Row]:
    rows = []
    for fields in itertools.product(*(field.split(",") for field in text.split(":"))):
        found = ROW.fullmatch(":".join(fields))
        if not found:
            raise argparse.ArgumentTypeError(f"\"{':'.join(fields)}\" is not NETWORK:NODES:LOAD:CLIENTS; see --help")
        network, disk, nodes, load, clients, per_second = found.groups()
        rows.append(Row(Layout(network, int(nodes), bool(disk)), load, int(clients), bool(per_second)))
    return rows


def run_load(args: argparse.Namespace, cluster: Delayed, row: Row, seed: int) -> Report:
    leader = cluster.place_leader()
    followers = [node for node in range(cluster.size) if node != leader and not row.layout.is_tiebreaker(node)]
    # Clients are dealt out in this order, so a single one is at a follower.
    nodes = [leader] if row.load == "lead" else [*followers, leader]
    reads = row.load in ("get", "mix")
    flags = ["--leader", cluster.etcd_endpoint(leader), "--first", str(READ_KEYS)]
    # The values of reads are checked, and depend on the seed of the prefill.
    flags += ["--keys", str(READ_KEYS), "--prefill"] if reads else ["--seed", str(seed)]
    flags += ["--writers", str(MIX_WRITERS)] if row.load == "mix" else []
    flags += ["--rate", str(row.clients)] if row.is_open else []
    time = (args.seconds, max(WARMUP_SECONDS, WARMUP_ROUND_TRIPS * row.layout.round_trip_ms() / 1000))
    endpoints, clients = ",".join(map(cluster.etcd_endpoint, nodes)), OPEN_LOOP_CLIENTS if row.is_open else row.clients
    before = cluster.cpu_seconds()[-1]
    report: Report = loads.etcd(args.etcd_load, endpoints, clients, time, CHANNELS_MAX, "get" if reads else "put", flags)
    return report | {"leader_moved": cluster.wait_leader() != leader, "forwarder_busy": (cluster.cpu_seconds()[-1] - before) / sum(time)}


def measure(args: argparse.Namespace, layout: Layout, rows: list[Row]) -> dict[Row, dict[str, list[Report]]]:
    """For each row and system, one report for each round."""
    reports: dict[Row, dict[str, list[Report]]] = {row: {name: [] for name in systems.binaries(args)} for row in rows}
    with contextlib.ExitStack() as stack:
        running = [(name, stack.enter_context(delayed.cluster(args, name, layout))) for name in systems.binaries(args)]
        for row, number in itertools.product(rows, range(args.rounds)):
            for name, cluster in running if number % 2 == 0 else reversed(running):
                report = run_load(args, cluster, row, number)
                reports[row][name].append(report)
                script.say(f"  {', '.join(row.cells())}, {name}: {report['requests_per_s']:.0f}/s, p50 {report['latency_us_p50']} µs")
    return reports


def latency(layout: Layout, reports: list[Report], role: str) -> str:
    parts = [report[role] for report in reports if role in report]
    if not parts:
        return ""
    unit_us = 1000 * (layout.round_trip_ms() or 1)
    text = " / ".join(f"{median(parts, field) / unit_us:.1f}" for field in ("latency_us_p50", "latency_us_p99"))
    return text if layout.round_trip_ms() else f"{text} ms"


def results(names: list[str], reports: dict[Row, dict[str, list[Report]]]) -> list[str]:
    lines, notes = [], []
    for row, by_name in reports.items():
        ours, *others = found = list(by_name.values())
        rates = [f"{median(ours, 'requests_per_s'):,.0f}", *(ratio(ours, each) for each in others)]
        lines.append([*row.cells(), *rates, *(latency(row.layout, each, role) for role in ("leader", "followers") for each in found)])
        if row.load == "mix":
            ours, *others = ([report["writers"] for report in each] for each in found)
            rates = [f"{median(ours, 'requests_per_s'):,.0f}", *(ratio(ours, each) for each in others)]
            lines.append([*row.cells()[:2], "those writes", str(MIX_WRITERS), *rates, *[""] * (2 * len(names))])
        for name, each in by_name.items():
            failed = errors([*each, *(report["writers"] | {"leader_moved": False} for report in each if "writers" in report)])
            unsent = sum(report["unsent"] for report in each)
            if failed != "none" or unsent:
                notes.append(f"- {', '.join(row.cells())}, {name}: errors: {failed}; unsent: {unsent}")
    head = [
        "round trip", "nodes", "load", "clients", "requests/s", *(f"× {name}" for name in names[1:]),
        *(f"{role}: {name}" for role in ("leader", "followers") for name in names),
    ]
    busiest = max(median(each, "forwarder_busy") for by_name in reports.values() for each in by_name.values())
    return [*table(head, lines), "", f"- the forwarder used at most {busiest:.0%} of a processor", *(notes or ["- no request failed"])]


def main() -> None:
    arguments = systems.arguments(__doc__.split("\n\n")[0])
    arguments.number("rounds", "rounds of each row on each system", 3, 1, 100, fast=1)
    arguments.number("seconds", "length of a round", 1.5, 0.1, 3600)
    arguments.add_argument("--rows", nargs="+", type=parse_rows, default=list(map(parse_rows, ROWS)), metavar="ROW", help=ROWS_HELP)
    args = arguments.parse_all()
    lines = [
        *machine.describe(args.data), systems.describe(args),
        f"- medians of {args.rounds} alternating rounds of {args.seconds:g} s; ratios within a round: median (min–max);"
        " latencies at the leader and at followers: p50 / p99 in round trips",
    ]
    by_layout = collections.defaultdict(list)
    for row in dict.fromkeys(itertools.chain(*args.rows)):
        by_layout[row.layout].append(row)
    reports = {row: found for layout, rows in by_layout.items() for row, found in measure(args, layout, rows).items()}
    cells = {", ".join([*row.cells(), name]): each for row, found in reports.items() for name, each in found.items()}
    script.publish(args, [*lines, "", *results(list(systems.binaries(args)), reports)], cells)


if __name__ == "__main__":
    script.run(main)
