"""A cluster that follows: the first copy from etcd compared with `etcdctl make-mirror`, the promotion, and the lag of a standby."""

import argparse
import base64
import bisect
import contextlib
import os
import random
import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import checks
import clusters
import loads
import machine
import script
import tables

Report = dict[str, Any]

PORT_SHIFT = 100
LARGER_FACTOR = 3
VALUE_BYTES = 500
KEYS_PER_TXN = 100
CLIENTS = 64
WARMUP_SECONDS = 1
MIRROR_SECONDS = 5
# What a promotion asks of the source by default.
SILENCE_SECONDS = 11
SAMPLE_SECONDS = 0.02
STEP_SECONDS_MAX = 1800
ALL_KEYS = {"key": "AA==", "range_end": "AA=="}


def text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def call(cluster: clusters.Cluster, method: str, body: Report) -> Report:
    def attempt() -> Report | None:
        found: Report | None = clusters.ask(f"http://{cluster.etcd_endpoint(0)}/v3/kv/{method}", body)
        return found

    answer: Report = checks.wait_until(f"{cluster.name} answers", clusters.START_SECONDS_MAX, attempt)
    return answer


def revision(cluster: clusters.Cluster) -> int:
    return int(call(cluster, "range", {"key": "AA==", "serializable": True})["header"]["revision"])


def count(cluster: clusters.Cluster) -> int:
    return int(call(cluster, "range", ALL_KEYS | {"count_only": True}).get("count", 0))


def fill(cluster: clusters.Cluster, keys: range) -> None:
    for first in keys[::KEYS_PER_TXN]:
        numbers = range(first, min(first + KEYS_PER_TXN, keys.stop))
        pairs = ({"key": text(b"keys/%012d" % number), "value": text(random.randbytes(VALUE_BYTES))} for number in numbers)
        call(cluster, "txn", {"success": [{"request_put": pair} for pair in pairs]})


def follow(standby: clusters.Cluster, *arguments: str) -> float:
    """The seconds that the command took."""
    began = time.monotonic()
    command = [standby.binary, "follow", *arguments, "--endpoints", standby.endpoint(0)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=STEP_SECONDS_MAX, check=False)
    if done.returncode != 0:
        raise checks.Failed(f"{' '.join(command)}: {done.stderr.strip()}")
    return time.monotonic() - began


def new_standby(args: argparse.Namespace) -> clusters.Cluster:
    return clusters.VaultDbAsEtcd(args.vaultdb, 1, f"{args.data}/standby", shift=PORT_SHIFT)


def mirror_rate(args: argparse.Namespace, source: clusters.Cluster) -> float:
    """Keys per second into another etcd, over its first seconds."""
    with clusters.Etcd(args.etcd, 1, f"{args.data}/mirror", shift=PORT_SHIFT) as target:
        etcdctl = Path(args.etcd).with_name("etcdctl")
        command = [str(etcdctl), "--endpoints", source.endpoint(0), "make-mirror", target.endpoint(0)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=target.environment) as mirror:
            try:
                before = checks.wait_until("the mirror begins", clusters.START_SECONDS_MAX, lambda: count(target) or None)
                began = time.monotonic()
                time.sleep(MIRROR_SECONDS)
                return float(count(target) - before) / (time.monotonic() - began)
            finally:
                mirror.kill()


def wait_for_comparison(standby: clusters.Cluster) -> float:
    """The seconds that it took. Also lets the time pass in which a promotion would wait for a writer."""
    began = time.monotonic()
    status = standby.url(0, "/v1/follow")
    checks.wait_until("all keys are compared", STEP_SECONDS_MAX, lambda: (clusters.ask(status) or {}).get("compared"))
    seconds = time.monotonic() - began
    time.sleep(max(0, SILENCE_SECONDS - seconds))
    return seconds


def move(args: argparse.Namespace, source: clusters.Cluster, keys: int) -> Report:
    mirrored = mirror_rate(args, source)
    with new_standby(args) as standby:
        rate = keys / follow(standby, "start", "--from", f"http://{source.endpoint(0)}")
        peak_mib = standby.memory_mib()[0][1]
        comparison_seconds = wait_for_comparison(standby)
        promotion_seconds = follow(standby, "promote")
        if count(standby) != keys:
            raise checks.Failed(f"the copy has {count(standby):,} keys instead of {keys:,}")
    return {
        "rate": rate, "ratio": rate / mirrored, "peak_mib": peak_mib,
        "comparison_seconds": comparison_seconds, "promotion_seconds": promotion_seconds,
    }


def moves(args: argparse.Namespace) -> list[str]:
    rows, filled = [], 0
    with clusters.Etcd(args.etcd, 1, f"{args.data}/source", {"ETCD_QUOTA_BACKEND_BYTES": str(64 << 30)}) as source:
        for keys in (args.keys, args.keys * LARGER_FACTOR)[:args.sizes]:
            script.say(f"moving {keys:,} keys")
            fill(source, range(filled, keys))
            filled, rounds = keys, [move(args, source, keys) for _ in range(args.rounds)]
            rows.append([
                f"{keys:,}", f"{tables.median(rounds, 'rate'):,.0f}", tables.spread([each["ratio"] for each in rounds]),
                f"{tables.median(rounds, 'peak_mib'):.0f} MiB", f"{tables.median(rounds, 'comparison_seconds'):.0f} s",
                f"{tables.median(rounds, 'promotion_seconds'):.2f} s",
            ])
    head = ["keys in etcd", "first copy, keys/s", "to make-mirror", "peak memory", "comparison in the background", "promotion"]
    return list(tables.table(head, rows))


@contextlib.contextmanager
def site(number: int) -> Iterator[None]:
    """Processes that start in this block share one half of the processors, as if they had a machine of their own."""
    processors = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, processors[number::2] or processors)
    try:
        yield
    finally:
        os.sched_setaffinity(0, processors)


def write(args: argparse.Namespace, source: clusters.Cluster, *flags: str) -> Report:
    with site(0):
        report: Report = loads.vaultdb(args.vaultdb, source.endpoint(0), CLIENTS, (args.seconds, WARMUP_SECONDS), flags=flags)
    return report


@contextlib.contextmanager
def two_sites(args: argparse.Namespace) -> Iterator[tuple[clusters.Cluster, clusters.Cluster]]:
    with contextlib.ExitStack() as running:
        with site(0):
            source = running.enter_context(clusters.VaultDbAsEtcd(args.vaultdb, 1, f"{args.data}/source"))
        with site(1):
            standby = running.enter_context(new_standby(args))
        yield source, standby


def highest_rate(args: argparse.Namespace, is_followed: bool) -> float:
    with two_sites(args) as (source, standby):
        if is_followed:
            follow(standby, "start", "--from", f"http://{source.etcd_endpoint(0)}")
        return float(write(args, source)["pairs_per_s"])


def lag_seconds_p99(args: argparse.Namespace, rate: float) -> float:
    """For each sample of the source's revision: the time until the standby was seen to have it."""
    with two_sites(args) as (source, standby), ThreadPoolExecutor() as threads:
        follow(standby, "start", "--from", f"http://{source.etcd_endpoint(0)}")
        load = threads.submit(write, args, source, "--rate", str(round(rate)))
        written: list[tuple[int, float]] = []
        arrived: list[tuple[int, float]] = []

        def caught_up() -> bool:
            is_loading = not load.done()
            if is_loading:
                written.append((revision(source), time.monotonic()))
            arrived.append((revision(standby), time.monotonic()))
            return not is_loading and arrived[-1][0] >= written[-1][0]

        checks.wait_until("the standby catches up", STEP_SECONDS_MAX, caught_up, SAMPLE_SECONDS)
        load.result()
    lags = [max(0, arrived[bisect.bisect_left(arrived, (number, 0))][1] - moment) for number, moment in written]
    return statistics.quantiles(lags, n=100, method="inclusive")[-1]


def standbys(args: argparse.Namespace) -> list[str]:
    alone, shares, lags = [], [], []
    for number in range(args.rounds):
        script.say(f"standby, round {number + 1}")
        alone.append(highest_rate(args, is_followed=False))
        shares.append(highest_rate(args, is_followed=True) / alone[-1])
        lags.append(lag_seconds_p99(args, alone[-1] / 2))
    head = ["writes/s of the source alone", "share of that with a standby", "lag at half of that, p99, s"]
    return list(tables.table(head, [[f"{statistics.median(alone):,.0f}", tables.spread(shares), tables.spread(lags)]]))


def main() -> None:
    arguments = script.Arguments(__doc__, "etcd")
    arguments.number("keys", f"keys in etcd; a second run has {LARGER_FACTOR} times as many", 100_000, 20_000, 10_000_000)
    arguments.number("sizes", "1 leaves out that second run", 2, 1, 2)
    arguments.number("rounds", "rounds of each measurement", 3, 1, 100)
    arguments.number("seconds", "length of each load", 8, 1, 600)
    arguments.add_argument("--only", choices=["move", "standby"], help="run one part")
    args = arguments.parse_all()
    print("\n".join([*machine.describe(args.data), f"- one node each; {tables.version(args.etcd)}"]))
    for name, part in (("move", moves), ("standby", standbys)):
        if args.only in (None, name):
            print("\n".join(["", *part(args)]), flush=True)


if __name__ == "__main__":
    script.run(main)
