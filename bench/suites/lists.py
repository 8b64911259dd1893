"""Measures how much writes slow down while a client lists many keys on the leader, again and again without a pause."""

import base64
import concurrent.futures
import contextlib
import functools
import os
import statistics
import subprocess
import threading
import time

import checks
import clusters
import loads
import machine
import script
from tables import errors, latency_ms, median, rate, ratio, table

NODES = 5
WRITERS = 64
WARMUP_SECONDS = 0.5
PREFIX = "list/"
VALUE_BYTES = 1024
READ_BYTES = 1024 * 1024
WAIT_SECONDS_MAX = 180


def output(command, stdin=b""):
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, timeout=WAIT_SECONDS_MAX, check=True).stdout


def fill(args, cluster):
    rows = (b"%s%d,%s\n" % (PREFIX.encode(), key, base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4))) for key in range(args.keys))
    output([args.vaultdb, "import", "--endpoints", cluster.endpoint(0)], b"".join(rows))
    cluster.wait_idle()


def list_native(cluster, node):
    with contextlib.closing(cluster.connect(node, WAIT_SECONDS_MAX)) as connection:
        connection.request("GET", f"/v1/kv?prefix={PREFIX}", headers={"Accept": "application/x-ndjson"})
        answer = connection.getresponse()
        return sum(piece.count(b"\n") for piece in iter(lambda: answer.read(READ_BYTES), b""))


def list_grpc(args, page, cluster, node):
    return int(output([args.etcd_load, "--endpoint", cluster.etcd_endpoint(node), "--list", PREFIX, "--page", str(page)]))


def write(args, cluster):
    length = (args.seconds, WARMUP_SECONDS)
    return loads.measure(cluster, lambda endpoint: loads.vaultdb(args.vaultdb, endpoint, WRITERS, length), length)


def write_while_listing(args, cluster, list_once):
    leader, written = cluster.wait_leader(), threading.Event()

    def keep_listing():
        while not written.is_set():
            began = time.monotonic()
            if (count := list_once(cluster, leader)) != args.keys:
                raise checks.Failed(f"a list has {count} keys instead of {args.keys}")
            yield time.monotonic() - began

    with concurrent.futures.ThreadPoolExecutor() as pool:
        seconds = pool.submit(statistics.median, keep_listing())
        try:
            report = write(args, cluster)
        finally:
            written.set()
        return report | {"list_seconds": seconds.result()}


def main():
    arguments = script.Arguments(__doc__, "etcd", "etcd-load", fast=True)
    arguments.number("rounds", "rounds of each measurement", 4, 1, 100, fast=3)
    arguments.number("seconds", "length of each measurement", 3.0, 0.1, 3600, fast=1.5)
    arguments.number("keys", "keys in a list", 100_000, 1, 200_000)
    args = arguments.parse_all()
    lists = {
        "native, streamed": list_native,
        "etcd API, pages of 500": functools.partial(list_grpc, args, 500),
        "etcd API, one answer": functools.partial(list_grpc, args, 0),
    }
    reports = {(name, listing): [] for name in lists for listing in (False, True)}
    with clusters.VaultDbAsEtcd(args.vaultdb, NODES, os.path.join(args.data, "nodes")) as cluster:
        fill(args, cluster)
        for number in range(1, args.rounds + 1):
            script.say(f"round {number} of {args.rounds}")
            for name, list_once in lists.items():
                reports[name, False].append(write(args, cluster))
                reports[name, True].append(write_while_listing(args, cluster, list_once))
        peak_mib = max(peak for _, peak in cluster.memory_mib())
    head = ["list", "writes/s alone", "with lists", "ratio (min–max)", "p50 / p99 ms with lists", "seconds per list", "errors"]
    rows = []
    for name in lists:
        alone, busy = reports[name, False], reports[name, True]
        seconds = f"{median(busy, 'list_seconds'):.2f}"
        rows.append([name, rate(alone), rate(busy), ratio(busy, alone), latency_ms(busy), seconds, errors(alone + busy)])
    script.publish(args, [
        *machine.describe(args.data),
        f"- {NODES} nodes, {WRITERS} writers; lists of {args.keys:,} keys of 1 KiB; medians of {args.rounds} rounds of {args.seconds:g} s",
        f"- peak memory of a node: {peak_mib:.0f} MiB", "", *table(head, rows),
    ], reports)


if __name__ == "__main__":
    script.run(main)
