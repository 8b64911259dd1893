"""Compares reads over five nodes with synchronous reads through the leader. Each node gets a tenth of a processor, to represent
a host of its own; the load generator has no limit. Needs writable control groups."""

import contextlib
import os
import statistics

import clusters
import loads
import machine
import script
from quotas import Quotas, Unavailable
from tables import errors, latency_ms, median, rate, ratio, table, version

NODES = 5
KEYS = 10_000
# Name -> (nodes share quorum rounds among reads, level, over all nodes, meaning).
CELLS = {
    "A": (False, "linearizable", False, "linearizable at the leader, a quorum round for each read"),
    "B": (True, "linearizable", False, "linearizable at the leader, shared rounds"),
    "C": (True, "linearizable", True, "linearizable over all nodes, shared rounds"),
    "D": (True, "stale", True, "stale over all nodes"),
    "E": (True, "stale", False, "stale at the leader"),
}
RATIOS = [
    ("C", "A", "linearizable over all nodes against synchronous reads: the main result"),
    ("D", "A", "stale over all nodes against synchronous reads"),
    ("B", "A", "part of C / A: sharing the rounds"),
    ("C", "B", "part of C / A: using five nodes"),
    ("D", "E", "using five nodes where no round is needed"),
    ("D", "C", "what a stale read saves compared with a linearizable one"),
]


class Spread:
    def __init__(self, args, quotas):
        self.args = args
        self.quotas = quotas
        self.reports = {}

    @contextlib.contextmanager
    def limited_cluster(self, settings):
        """A cluster that holds all keys. Its nodes are limited from then on."""
        with clusters.VaultDb(self.args.vaultdb, NODES, os.path.join(self.args.data, "nodes"), settings) as cluster:
            groups = [self.quotas.group(f"node{node}") for node in range(NODES)]
            try:
                for group, node in zip(groups, cluster.nodes):
                    group.take(node.pid)
                loads.prefill(cluster, self.args.vaultdb, KEYS)
                cluster.wait_idle()
                for group in groups:
                    group.limit(self.args.share)
                yield cluster, groups
            finally:
                # The kernel removes a group only after its process has ended.
                cluster.stop()
                for group in groups:
                    self.quotas.remove(group)

    def measure(self, name, cluster, groups):
        _, level, everywhere, meaning = CELLS[name]
        leader = cluster.wait_leader()
        endpoints = ",".join(cluster.endpoint(node) for node in range(NODES)) if everywhere else None
        flags = ["--consistency", level, "--keys", str(KEYS), "--verify"]
        time = (self.args.seconds, self.args.warmup)
        cpu, (throttled, periods) = cluster.cpu_seconds(), groups[leader].throttled_periods()
        report = loads.measure(
            cluster,
            lambda endpoint: loads.vaultdb(self.args.vaultdb, endpoints or endpoint, self.args.clients, time, "get", flags), time,
        )
        shares = [(b - a) / sum(time) for a, b in zip(cpu, cluster.cpu_seconds())]
        report["leader_cpu_share"] = shares.pop(leader)
        report["follower_cpu_share"] = statistics.mean(shares)
        throttled_after, periods_after = groups[leader].throttled_periods()
        report["leader_throttled_share"] = (throttled_after - throttled) / max(periods_after - periods, 1)
        self.reports.setdefault(name, []).append(report)
        script.say(f"  {name} {meaning}: {report['requests_per_s']:.0f}/s, p50 {report['latency_us_p50']} µs")

    def run(self):
        for number in range(1, self.args.rounds + 1):
            script.say(f"round {number} of {self.args.rounds}")
            for sharing in (False, True):
                with self.limited_cluster({"VAULTDB_READ_SHARING": str(sharing).lower()}) as (cluster, groups):
                    for name in CELLS:
                        if CELLS[name][0] == sharing:
                            self.measure(name, cluster, groups)

    def tables(self):
        def percent(reports, field):
            return f"{100 * median(reports, field):.1f} %"

        yield from table(
            ["", "reads", "reads/s", "p50 / p99 ms", "leader CPU", "follower CPU (mean)", "leader throttled", "client busy",
             "errors"],
            [[name, CELLS[name][3], rate(reports), latency_ms(reports), percent(reports, "leader_cpu_share"),
              percent(reports, "follower_cpu_share"), percent(reports, "leader_throttled_share"),
              percent(reports, "generator_busy"), errors(reports)] for name, reports in sorted(self.reports.items())],
        )
        yield ""
        yield from table(
            ["ratio", "median (min–max)", "meaning"],
            [[f"{a} / {b}", ratio(self.reports[a], self.reports[b]), meaning] for a, b, meaning in RATIOS],
        )


def main():
    arguments = script.Arguments(__doc__, fast=True)
    arguments.number("rounds", "rounds of everything", 5, 1, 100, fast=2)
    arguments.number("seconds", "length of each measurement", 4.0, 0.1, 600, fast=1.5)
    arguments.number("warmup", "load before it", 1.0, 0.1, 600)
    arguments.number("clients", "connections, spread over the nodes", 100, NODES, 1000)
    arguments.number("share", "processors for each node", 0.1, 0.1, 8.0)
    args = arguments.parse_all()
    try:
        with Quotas() as quotas:
            spread = Spread(args, quotas)
            lines = [
                *machine.describe(args.data),
                f"- {version(args.vaultdb)}; {NODES} nodes, each limited to {args.share:g} of a processor ({quotas}); the load on"
                f" the same machine without a limit, {args.clients} clients, closed loop",
                f"- {args.rounds} rounds, {args.seconds:g} s each after {args.warmup:g} s; medians; ratios compare two runs of one"
                f" round; {KEYS:,} keys, values of 100 bytes, every value checked",
            ]
            spread.run()
    except Unavailable as reason:
        print(f"bench: skipped: {reason}")
        return
    script.publish(args, [*lines, "", *spread.tables()], spread.reports)


if __name__ == "__main__":
    script.run(main)
