"""Compares VaultDB with etcd and with the limits of the machine, in one table. Each round starts each system anew, in turn."""

import os
import socket
import statistics
import time

import clusters
import loads
import machine
import script
from tables import errors, spread, table, version

NODES = 5
KEYS = 10_000
VALUE_BYTES = 100
WARMUP_SECONDS = 0.3
PIPELINE_DEPTH = 16
# Over gRPC, the better result with these numbers of HTTP/2 connections counts.
CHANNELS = [1, 8]
# name: (operation, clients, whether to a follower). Gets come first: they check the values, which puts change.
LOADS = {
    "get 1": ("get", 1, False), "get 64": ("get", 64, False), "get 64 follower": ("get", 64, True), "grpc get": ("get", 256, False),
    "put 1": ("put", 1, False), "put 64": ("put", 64, False), "put 256": ("put", 256, False), "grpc put": ("put", 256, False),
    "batch": ("batch", 64, False),
}
RATE, CPU = "requests_per_s", "server_cpu_us_per_request"
# (title, load, field)
ROWS = [
    ("writes/s, 1 client", "put 1", RATE),
    ("writes/s, 64 clients", "put 64", RATE),
    ("writes/s, 256 clients", "put 256", RATE),
    ("puts/s over gRPC, 256 in flight", "grpc put", RATE),
    ("pairs/s in batches of 100, 64 clients", "batch", "pairs_per_s"),
    ("linearizable reads/s, 64 clients, leader", "get 64", RATE),
    ("linearizable reads/s, 64 clients, follower", "get 64 follower", RATE),
    ("linearizable gets/s over gRPC, 256 in flight", "grpc get", RATE),
    ("CPU time of all nodes per write, 64 clients, µs", "put 64", CPU),
    ("CPU time of all nodes per write, 256 clients, µs", "put 256", CPU),
    ("linearizable read, 1 client, p50, µs", "get 1", "latency_us_p50"),
    ("write, 256 clients, p99, µs", "put 256", "latency_us_p99"),
    ("start until all vote and a write is acknowledged, ms", "other", "formation"),
    *((f"{level} reads/s on one connection, {depth} in flight", "other", f"{level} {depth}")
      for level in ("stale", "linearizable") for depth in (1, PIPELINE_DEPTH)),
]


def measure(args, cluster, name):
    operation, clients, follower = LOADS[name]
    length, keys = (args.seconds, WARMUP_SECONDS), ["--keys", str(KEYS)]
    if cluster.name != "etcd" and not name.startswith("grpc"):
        return loads.measure(cluster, lambda node: loads.vaultdb(args.vaultdb, node, clients, length, operation, keys), length, follower)
    node = cluster.etcd_endpoint((cluster.wait_leader() + follower) % NODES)
    reports = (
        loads.measure(cluster, lambda _, count=count: loads.etcd(args.etcd_load, node, clients, length, count, operation, keys), length)
        for count in CHANNELS if count <= clients
    )
    return max(reports, key=lambda report: report[RATE])


def formation_ms(cluster):
    write = f"http://{cluster.etcd_endpoint(0)}/v3/kv/put", {"key": "YQ==", "value": "RU5E"}
    clusters.wait_until("the first write", clusters.START_SECONDS_MAX, lambda: clusters.ask(*write), clusters.FORMED_POLL_SECONDS)
    return (time.monotonic() - cluster.started) * 1000


def pipelined(cluster, level, depth, seconds):
    """Reads per second of the key of the first write."""
    requests = f"GET /v1/kv/a?consistency={level} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() * depth
    with socket.create_connection(("127.0.0.1", cluster.client_port + cluster.wait_leader()), clusters.ASK_SECONDS_MAX) as connection:
        count, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            connection.sendall(requests)
            answers = b""
            while answers.count(b"\r\n\r\nEND") < depth:
                if not (piece := connection.recv(65536)):
                    raise clusters.Failed("the node closed a pipelined connection")
                answers += piece
            count += depth
    return count / seconds


def run_round(args):
    """system -> load -> report"""
    found, directory = {}, os.path.join(args.data, "nodes")
    with clusters.VaultDbAsEtcd(args.vaultdb, NODES, directory) as cluster:
        other = {"formation": formation_ms(cluster)}
        for level, depth in ((level, depth) for level in ("stale", "linearizable") for depth in (1, PIPELINE_DEPTH)):
            other[f"{level} {depth}"] = pipelined(cluster, level, depth, args.seconds / 4)
        loads.prefill(cluster, args.vaultdb, KEYS)
        found["VaultDB"] = {name: measure(args, cluster, name) for name in LOADS} | {"other": other}
    with clusters.Etcd(args.etcd, NODES, directory) as cluster:
        other = {"formation": formation_ms(cluster)}
        loads.prefill(cluster, args.etcd_load, KEYS)
        reports = {name: measure(args, cluster, name) for name in LOADS if name != "grpc put"}
        found["etcd"] = reports | {"grpc put": reports["put 256"], "other": other}
    for system, binary, *numbers in (("hello-world", args.hello, 1, VALUE_BYTES), ("raw epoll", args.epoll, VALUE_BYTES)):
        with clusters.Hello(binary, directory, *numbers) as server:
            reports = {name: measure(args, server, name) for name in ("get 1", "get 64", "put 64", "put 256")}
            found[system] = reports | {"put 1": reports["get 1"], "get 64 follower": reports["get 64"]}
    return found


def row(rounds, title, load, field):
    ours, theirs, *limits = ([each[system].get(load, {}).get(field) for each in rounds] for system in rounds[0])
    cells = ["–" if None in values else f"{statistics.median(values):,.0f}" for values in (ours, theirs, *limits)]
    ratio = "–" if None in theirs else spread([a / b for a, b in zip(ours, theirs)])
    return [title, f"{cells[0]} ({min(ours):,.0f}–{max(ours):,.0f})", cells[1], ratio, *cells[2:]]


def main():
    arguments = script.Arguments(__doc__, "etcd", "etcd-load", "hello", "epoll", fast=True)
    arguments.number("rounds", "rounds of each measurement", 5, 1, 100, fast=1)
    arguments.number("seconds", "length of each measurement", 1.5, 0.1, 3600)
    args, rounds = arguments.parse_all(), []
    for number in range(1, args.rounds + 1):
        script.say(f"round {number} of {args.rounds}")
        rounds.append(run_round(args))
    reports = [report for each in rounds for system in each.values() for load, report in system.items() if load != "other"]
    head = ["", "VaultDB (min–max)", "etcd", "ratio (min–max)", "hello-world", "raw epoll"]
    script.publish(args, [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} with -join and {version(args.etcd)} with a static list; {NODES} nodes and the load on this machine",
        f"- {KEYS:,} keys, values of {VALUE_BYTES} bytes; medians of {args.rounds} rounds of {args.seconds:g} s; errors: {errors(reports)}",
        "", *table(head, [row(rounds, *each) for each in ROWS]),
    ], {"all": rounds})


if __name__ == "__main__":
    script.run(main)
