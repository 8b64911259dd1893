"""Compares the etcd API of VaultDB with etcd. The same gRPC client loads both in turn, each on a fresh cluster."""

import os

import clusters
import loads
import machine
import script
from tables import errors, latency_ms, median, rate, ratio, table, version

NODES = 5
CLIENTS = 256
WARMUP_SECONDS = 0.5
OPERATIONS = {"get": "linearizable get", "put": "put"}
# Numbers of HTTP/2 connections that the clients share.
CHANNELS = [1, 8]


def measure(args, cluster, operation, channels):
    time, keys = (args.seconds, WARMUP_SECONDS), ["--keys", str(args.keys)]
    leader = cluster.etcd_endpoint(cluster.wait_leader())
    report = loads.measure(cluster, lambda _: loads.etcd(args.etcd_load, leader, CLIENTS, time, channels, operation, keys), time)
    script.say(f"  {cluster.name}, {operation}, {channels} channels: {report['requests_per_s']:.0f}/s")
    return report


def row(reports, operation, channels):
    both = ours, theirs = [reports[system, operation, channels] for system in ("VaultDB", "etcd")]
    cpu = [" / ".join(f"{median(each, f'{side}_cpu_us_per_request'):.0f}" for each in both) for side in ("server", "client")]
    return [
        OPERATIONS[operation], str(channels), *map(rate, both), ratio(ours, theirs), *map(latency_ms, both), *cpu, errors(ours + theirs),
    ]


def main():
    arguments = script.Arguments(__doc__, "etcd", "etcd-load", fast="1 minute instead of 3")
    arguments.number("rounds", "rounds of each measurement", 3, 1, 100, fast=2)
    arguments.number("seconds", "length of each measurement", 3.0, 0.1, 3600, fast=1.5)
    arguments.number("keys", "number of keys", 100_000, 1000, 1_000_000, fast=10_000)
    args = arguments.parse_all()
    reports = {}
    for _ in range(args.rounds):
        for kind, binary in ((clusters.VaultDbAsEtcd, args.vaultdb), (clusters.Etcd, args.etcd)):
            with kind(binary, NODES, os.path.join(args.data, kind.name)) as cluster:
                loads.prefill(cluster, args.etcd_load if kind is clusters.Etcd else args.vaultdb, args.keys)
                # Gets come first: they check the values, which puts change.
                for cell in ((operation, channels) for operation in OPERATIONS for channels in CHANNELS):
                    reports.setdefault((kind.name, *cell), []).append(measure(args, cluster, *cell))
    head = [
        "request", "channels", "VaultDB/s", "etcd/s", "ratio (min–max)", "VaultDB p50 / p99 ms", "etcd p50 / p99 ms",
        "servers µs VaultDB / etcd", "client µs VaultDB / etcd", "errors",
    ]
    script.publish(args, [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} and {version(args.etcd)}, {NODES} nodes; {CLIENTS} requests in flight to the leader",
        f"- {args.keys:,} keys, values of 100 bytes; medians of {args.rounds} rounds of {args.seconds:g} s; µs: CPU time per request",
        "", *table(head, [row(reports, operation, channels) for operation in OPERATIONS for channels in CHANNELS]),
    ], reports)


if __name__ == "__main__":
    script.run(main)
