"""Measures what keepalives cost the leader, and how writes fare while many leases expire at once."""

import contextlib
import itertools
import os
import re
import socket
import statistics
import time
import urllib.request

import checks
import clusters
import loads
import machine
import script
from tables import errors, spread, table

NODES = 5
CONNECTIONS = 250
KEEPALIVES_PER_SECOND = 10_000
WRITERS = 64
# Longer than it takes to grant all leases.
TTL_SECONDS = 20
SLICE = (0.5, 0.0)
EXPIRY_SLICES_MAX = 600


def send_all(cluster, nodes, targets, per_second=None):
    """Sends requests without a body over many connections, each after the answer to the one before. Yields the answers."""
    def receive(connection):
        answer = connection.recv(4096)
        if not (answer.startswith(b"HTTP/1.1 200") and answer.endswith(b"}\n")):
            raise checks.Failed(f"unexpected answer: {answer!r}")
        return answer

    with contextlib.ExitStack() as stack:
        ports = (cluster.client_port + nodes[number % len(nodes)] for number in range(CONNECTIONS))
        connections = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 10)) for port in ports]
        begin = time.monotonic()
        for number, (connection, target) in enumerate(zip(itertools.cycle(connections), targets)):
            if number >= CONNECTIONS:
                yield receive(connection)
            if per_second and begin + number / per_second > time.monotonic():
                time.sleep(0.001)
            connection.sendall(f"{target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n".encode())
        yield from map(receive, connections)


def grant(cluster, count):
    """Each lease has one key. Returns their ids."""
    targets = (f"PUT /v1/kv/leased/{number}?ttl={TTL_SECONDS}s" for number in range(count))
    return [re.search(rb'"lease":"(\w+)"', answer)[1].decode() for answer in send_all(cluster, [cluster.wait_leader()], targets)]


def keepalive_cost(cluster, nodes, leases):
    """The share of a processor that the leader needs, at exactly the wanted rate."""
    leader, targets = cluster.wait_leader(), [f"POST /v1/leases/{lease}/keepalive" for lease in leases] * 2
    before = cluster.cpu_seconds()[leader]
    count = sum(1 for _ in send_all(cluster, nodes, targets, KEEPALIVES_PER_SECOND))
    return (cluster.cpu_seconds()[leader] - before) / count * KEEPALIVES_PER_SECOND


def lease_count(cluster, node):
    with urllib.request.urlopen(cluster.url(node, "/metrics"), timeout=clusters.ASK_SECONDS_MAX) as answer:
        return int(re.search(rb"^vaultdb_leases (\d+)", answer.read(), re.MULTILINE)[1])


def expire(args, cluster):
    """Reports of short write loads before and during the expiry, and its duration."""
    grant(cluster, args.leases)
    # A new leader gives all leases the same deadline.
    clusters.ask(cluster.url(0, "/v1/leader"), {})
    time.sleep(TTL_SECONDS - 5)
    leader, before, during, began = cluster.wait_leader(), [], [], None
    for _ in range(EXPIRY_SLICES_MAX):
        now = time.monotonic()
        report = loads.measure(cluster, lambda endpoint: loads.vaultdb(args.vaultdb, endpoint, WRITERS, SLICE), SLICE)
        left = lease_count(cluster, leader)
        began = began if during else now
        (before if left == args.leases else during).append(report)
        if left == 0 and before:
            return before, during, time.monotonic() - began
    raise checks.Failed("the leases did not expire together")


def main():
    arguments = script.Arguments(__doc__, fast=True)
    arguments.number("rounds", "rounds, each on a fresh cluster", 3, 1, 100, fast=1)
    arguments.number("leases", "leases that expire at once", 100_000, 1000, 200_000)
    args, found, reports = arguments.parse_all(), {}, []
    for _ in range(args.rounds):
        with clusters.VaultDb(args.vaultdb, NODES, os.path.join(args.data, "nodes")) as cluster:
            before, during, seconds = expire(args, cluster)
            rates = [statistics.mean(report["requests_per_s"] for report in each) for each in (before, during)]
            leases, reports = grant(cluster, KEEPALIVES_PER_SECOND), reports + before + during
            for name, value in {
                "writes during the expiry, relative to before": rates[1] / rates[0],
                "slowest write before, ms": max(report["latency_us_max"] for report in before) / 1000,
                "slowest write during the expiry, ms": max(report["latency_us_max"] for report in during) / 1000,
                "duration of the expiry, s": seconds,
                "leader's processors for keepalives sent to all nodes": keepalive_cost(cluster, range(NODES), leases),
                "leader's processors for keepalives sent to it": keepalive_cost(cluster, [cluster.wait_leader()], leases),
            }.items():
                found.setdefault(name, []).append(value)
    script.publish(args, [
        *machine.describe(args.data),
        f"- {NODES} nodes; {args.leases:,} leases with one key each expire while {WRITERS} clients write; errors: {errors(reports)}",
        f"- {KEEPALIVES_PER_SECOND:,} keepalives per second, one HTTP request each; {args.rounds} rounds",
        "", *table(["", "median (min–max)"], [[name, spread(values)] for name, values in found.items()]),
    ], found)


if __name__ == "__main__":
    script.run(main)
