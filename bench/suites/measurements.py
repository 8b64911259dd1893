"""Runs the loads of throughput.py and keeps their reports, one for each round."""

import argparse
import contextlib
import functools
import os
from collections.abc import Iterator
from typing import NamedTuple

import clusters
import loads
import script
from tables import cpu_us, median, section
from usage import Report

OURS, ETCD, HELLO, EPOLL = "VaultDB", "etcd", "hello-world", "raw epoll"
KEYS = 100_000
VALUE_BYTES = 100
ZIPF = "0.99"
RATE, SERVER_CPU, CLIENT_CPU = "requests_per_s", "server_cpu_us_per_request", "client_cpu_us_per_request"


class Load(NamedTuple):
    """What is measured. The first two fields choose the cluster."""

    system: str
    nodes: int
    operation: str
    clients: int
    role: str = "leader"
    # The consistency of reads. With one, the values are also checked.
    level: str = ""
    keys: int = KEYS
    zipf: bool = False
    # The number of HTTP/2 connections for gRPC, or 0 for VaultDB's own API.
    channels: int = 0
    # Tells apart clusters of the same system and size.
    variant: str = ""

    def __str__(self) -> str:
        return ", ".join(f"{name} {value}" for name, value in self._asdict().items() if value != self._field_defaults.get(name))


class Suite:
    # scripts/bench.sh passes the paths of these servers of bench/examples.
    PROGRAMS: list[str] = []

    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        self.reports: dict[Load, list[Report]] = {}
        # A load on etcd has the report of one short run here for each number of channels.
        self.trials: dict[Load, dict[int, Report]] = {}

    @contextlib.contextmanager
    def cluster(self, system: str, nodes: int, keys: int = 0, cache: bool = True, shift: int = 0) -> Iterator[clusters.Cluster]:
        """A fresh cluster. With `keys`, it has that many and is idle."""
        kind, binary = (clusters.VaultDb, self.args.vaultdb) if system == OURS else (clusters.Etcd, self.args.etcd)
        settings = {} if cache else {"VAULTDB_CACHE_BYTES": "0"}
        with kind(binary, nodes, os.path.join(self.args.data, f"{system}{shift}"), settings, shift) as cluster:
            if keys:
                self.prefill(cluster, keys)
                cluster.wait_idle()
            yield cluster

    def prefill(self, cluster: clusters.Cluster, keys: int) -> None:
        loads.prefill(cluster, self.args.etcd_load if cluster.name == ETCD else self.args.vaultdb, keys)

    def run(self, cluster: clusters.Cluster, load: Load, time: tuple[float, float]) -> Report:
        """`time` has the seconds of the measurement and of the warm-up before it."""
        flags = ["--consistency", load.level] if load.level else []
        flags += ["--keys", str(load.keys)]
        flags += ["--verify"] if load.level and not load.channels else []
        flags += ["--zipf", ZIPF] if load.zipf else []
        node = (cluster.wait_leader() + (load.role == "follower")) % cluster.size

        if load.channels:
            endpoint = cluster.etcd_endpoint(node)
            generate = functools.partial(loads.etcd, self.args.etcd_load, endpoint, load.clients, time, load.channels)
        else:
            generate = functools.partial(loads.vaultdb, self.args.vaultdb, cluster.endpoint(node), load.clients, time)
        report: Report = loads.measure(cluster, lambda _: generate(load.operation, flags), time)
        script.say(f"  {load}: {report['pairs_per_s']:.0f}/s, p50 {report['latency_us_p50']} µs")
        return report

    def measure(self, cluster: clusters.Cluster, load: Load) -> Report:
        report = self.run(cluster, load, (self.args.seconds, self.args.warmup))
        self.reports.setdefault(load, []).append(report)
        return report

    def try_channels(self, cluster: clusters.Cluster, load: Load, counts: list[int], shorter: int) -> None:
        time = (self.args.seconds / shorter, self.args.warmup / shorter)
        self.trials[load] = {count: self.run(cluster, load._replace(channels=count), time) for count in counts}

    def measure_etcd(self, cluster: clusters.Cluster, load: Load) -> None:
        """Uses the numbers of channels that did best in the trial on the leader."""
        for count in loads.best_channels(self.trials[load._replace(role="leader")]):
            self.measure(cluster, load._replace(channels=count))

    def best(self, load: Load) -> tuple[int, list[Report]]:
        """The number of channels with the highest median rate, and its reports."""
        found = {each.channels: reports for each, reports in self.reports.items() if each._replace(channels=0) == load}
        return max(found.items(), key=lambda item: median(item[1], "pairs_per_s"))

    def rounds(self) -> Iterator[int]:
        for number in range(1, self.args.rounds + 1):
            script.say(f"round {number} of {self.args.rounds}")
            yield number

    def trial_section(self, field: str, unit: str) -> list[str]:
        return section("Numbers of channels to etcd, one short run each", f"{field} | clients | channels | {unit} | client µs", (
            [getattr(load, field), load.clients, count, f"{report[RATE]:,.0f}", cpu_us(CLIENT_CPU, [report])]
            for load, reports in self.trials.items() for count, report in reports.items()
        ))

    def publish(self, *lines: str) -> None:
        script.publish(self.args, lines, {str(load): reports for load, reports in self.reports.items()})
