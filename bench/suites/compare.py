"""Compares writes of VaultDB and etcd. Both get the same load in turn, each on a fresh cluster while the other one is stopped."""

import os

import clusters
import loads
import machine
import script
from tables import errors, latency_ms, median, rate, ratio, table, version

CLIENTS = [1, 64, 256]
SIZES = [1, 3, 5]
# Batches and writes through a follower are measured on this many nodes only.
LARGEST = 5
# Numbers of channels to etcd that are tried, by clients.
CHANNELS = {1: [1], 64: [1, 8], 256: [1, 4, 16]}
BATCH_CLIENTS = 64
BATCH_PAIRS = 100
BATCH_CHANNELS = [1, 8]


class Comparison:
    def __init__(self, args):
        self.args = args
        self.time = (args.seconds, args.warmup)
        # (system, nodes, clients, target, channels) -> one report for each round. The channels are None for VaultDB.
        self.reports = {}
        # (nodes, system) -> (resident, peak resident) of all nodes in all rounds.
        self.memory = {}
        # (nodes, clients) -> {channels: report} of a first short run.
        self.trials = {}

    def cluster(self, system, nodes):
        make, binary = (clusters.VaultDb, self.args.vaultdb) if system == "VaultDB" else (clusters.Etcd, self.args.etcd)
        return make(binary, nodes, os.path.join(self.args.data, system))

    def load(self, system, clients, time, channels, operation="put"):
        if system == "VaultDB":
            return lambda endpoint: loads.vaultdb(self.args.vaultdb, endpoint, clients, time, operation)
        return lambda endpoint: loads.etcd(self.args.etcd_load, endpoint, clients, time, channels, operation)

    def try_channels(self, nodes):
        time = (self.args.seconds / 3, self.args.warmup / 3)
        with self.cluster("etcd", nodes) as cluster:
            for clients in CLIENTS:
                self.trials[(nodes, clients)] = {
                    channels: loads.measure(cluster, self.load("etcd", clients, time, channels), time)
                    for channels in CHANNELS[clients]
                }

    def measure(self, cluster, clients, target, channels=None):
        load = self.load(cluster.name, clients, self.time, channels, "batch" if target == "batch" else "put")
        report = loads.measure(cluster, load, self.time, follower=target == "follower")
        self.reports.setdefault((cluster.name, cluster.nodes, clients, target, channels), []).append(report)
        script.say(f"  {cluster.name}, {clients} clients, {target}: {report['pairs_per_s']:.0f}/s")

    def round(self, system, nodes):
        ours = system == "VaultDB"
        with self.cluster(system, nodes) as cluster:
            for clients in CLIENTS:
                for channels in [None] if ours else loads.best_channels(self.trials[(nodes, clients)]):
                    self.measure(cluster, clients, "leader", channels)
                if ours and nodes == LARGEST:
                    self.measure(cluster, clients, "follower")
            if nodes == LARGEST:
                for channels in [None] if ours else BATCH_CHANNELS:
                    self.measure(cluster, BATCH_CLIENTS, "batch", channels)
            self.memory.setdefault((nodes, system), []).extend(cluster.memory_mib())

    def run(self):
        for nodes in self.args.nodes:
            script.say(f"{nodes} nodes: trying numbers of channels to etcd")
            self.try_channels(nodes)
            for number in range(1, self.args.rounds + 1):
                script.say(f"{nodes} nodes, round {number} of {self.args.rounds}")
                for system in ("VaultDB", "etcd"):
                    self.round(system, nodes)

    def best(self, *cell):
        """The number of channels with the highest median rate, and its reports."""
        found = {key[4]: reports for key, reports in self.reports.items() if key[:4] == cell}
        channels = max(found, key=lambda channels: median(found[channels], "pairs_per_s"))
        return channels, found[channels]

    def row(self, nodes, clients, target):
        (_, ours), (channels, theirs) = (self.best(system, nodes, clients, target) for system in ("VaultDB", "etcd"))
        client_us = " / ".join(f"{median(reports, 'client_cpu_us_per_request'):.1f}" for reports in (ours, theirs))
        return [
            str(nodes), str(clients), rate(ours), rate(theirs), ratio(ours, theirs), latency_ms(ours), latency_ms(theirs),
            str(channels), client_us, errors(ours + theirs),
        ]

    def follower_row(self, clients):
        leader, follower = (self.best("VaultDB", LARGEST, clients, target)[1] for target in ("leader", "follower"))
        return [
            str(clients), rate(leader), rate(follower), ratio(leader, follower), latency_ms(leader), latency_ms(follower),
            errors(leader + follower),
        ]

    def tables(self):
        head = [
            "nodes", "clients", "VaultDB/s", "etcd/s", "ratio (min–max)", "VaultDB p50 / p99 ms", "etcd p50 / p99 ms",
            "etcd channels", "client µs VaultDB / etcd", "errors",
        ]
        yield from ["Writes to the leader:", ""]
        yield from table(head, [self.row(nodes, clients, "leader") for nodes in self.args.nodes for clients in CLIENTS])
        if LARGEST in self.args.nodes:
            yield from ["", f"Batches of {BATCH_PAIRS} pairs (`POST /key`; a transaction in etcd), in pairs per second:", ""]
            yield from table(head, [self.row(LARGEST, BATCH_CLIENTS, "batch")])
            yield from ["", f"Writes to a follower compared with writes to the leader (VaultDB, {LARGEST} nodes):", ""]
            yield from table(
                ["clients", "leader/s", "follower/s", "leader / follower (min–max)", "leader p50 / p99 ms",
                 "follower p50 / p99 ms", "errors"],
                [self.follower_row(clients) for clients in CLIENTS],
            )
        yield from ["", "Memory per node after these loads, maximum over all nodes and rounds, in MiB:", ""]
        yield from table(
            ["nodes", "system", "resident at the end", "peak"],
            [[str(nodes), system, *(f"{max(values):.0f}" for values in zip(*found))]
             for (nodes, system), found in sorted(self.memory.items())],
        )
        yield from ["", "Numbers of channels to etcd, one short run each:", ""]
        yield from table(
            ["nodes", "clients", "channels", "writes/s", "client µs"],
            [[str(nodes), str(clients), str(channels), f"{report['requests_per_s']:,.0f}",
              f"{report['client_cpu_us_per_request']:.1f}"]
             for (nodes, clients), reports in self.trials.items() for channels, report in reports.items()],
        )


def main():
    arguments = script.Arguments(__doc__, "etcd", "etcd-load", fast=True)
    arguments.number("rounds", "rounds of each measurement", 3, 1, 100)
    arguments.number("seconds", "length of each measurement", 6.0, 0.1, 3600, fast=1.5)
    arguments.number("warmup", "load before it", 1.5, 0.1, 600, fast=0.5)
    arguments.add_argument("--nodes", type=script.some_of(range(1, 8)), default=SIZES, help="cluster sizes (default 1,3,5)")
    args = arguments.parse_all()
    lines = [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} and {version(args.etcd)}; nodes and load on this machine, one system at a time",
        f"- {args.rounds} rounds in turn on fresh clusters, {args.seconds:g} s each after {args.warmup:g} s; medians;"
        " ratios compare the two runs of a round; closed loop",
        "- 100,000 keys of 16 bytes, values of 100 bytes; both sync every write to disk, on the same file system",
    ]
    comparison = Comparison(args)
    comparison.run()
    script.publish(args, [*lines, "", *comparison.tables()], comparison.reports)


if __name__ == "__main__":
    script.run(main)
