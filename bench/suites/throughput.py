"""Measures writes and reads per second. `--rows` selects the benchmark: summary, compare, reads or writes."""

import argparse
import contextlib
import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from itertools import product

import checks
import clusters
import machine
import script
from measurements import CLIENT_CPU, EPOLL, ETCD, HELLO, KEYS, OURS, RATE, SERVER_CPU, VALUE_BYTES, ZIPF, Load, Suite
from tables import cpu_us, errors, latency_ms, latency_us, median, rate, ratio, section, spread, table, version, versus
from usage import Report

NODES = 5
CLIENTS = [1, 64, 256]
ROLES = ["leader", "follower"]
LEVELS = ["linearizable", "lease", "stale"]


class Summary(Suite):
    """Compares VaultDB with etcd and with the limits of the machine, in one table. Each round starts each system anew, in turn."""

    PROGRAMS = ["hello", "epoll"]
    KEYS = 10_000
    WARMUP_SECONDS = 0.3
    # Both systems are compared over gRPC, each with the number of HTTP/2 connections that does better in a short trial.
    CHANNELS = [1, 8]
    TRIAL_SECONDS = 0.7
    PIPELINES = list(product(["stale", "linearizable"], [1, 16]))
    # A name has the operation and the number of clients. Gets come first: they check the values, which puts change.
    LOADS = [
        "get 1 grpc", "get 64", "get 64 grpc", "get 64 follower grpc", "get 256 grpc",
        "put 1 grpc", "put 64", "put 64 grpc", "put 256 grpc", "batch 64 grpc",
    ]
    # A row has a title, a load and a field of its report.
    ROWS = [
        ("writes/s, 1 client", "put 1 grpc", RATE),
        ("writes/s, 64 clients", "put 64 grpc", RATE),
        ("writes/s, 256 clients", "put 256 grpc", RATE),
        ("pairs/s in batches of 100, 64 clients", "batch 64 grpc", "pairs_per_s"),
        ("linearizable reads/s, 64 clients, leader", "get 64 grpc", RATE),
        ("linearizable reads/s, 64 clients, follower", "get 64 follower grpc", RATE),
        ("linearizable reads/s, 256 clients, leader", "get 256 grpc", RATE),
        ("CPU time of all nodes per write, 64 clients, µs", "put 64 grpc", SERVER_CPU),
        ("linearizable read, 1 client, p50, µs", "get 1 grpc", "latency_us_p50"),
        ("write, 256 clients, p99, µs", "put 256 grpc", "latency_us_p99"),
        ("writes/s over HTTP, 64 clients", "put 64", RATE),
        ("linearizable reads/s over HTTP, 64 clients", "get 64", RATE),
        ("start until all vote and a write is acknowledged, ms", "other", "formation"),
        *((f"{level} reads/s on one connection, {depth} in flight", "other", f"{level} {depth}") for level, depth in PIPELINES),
    ]

    @staticmethod
    def add_flags(arguments: script.Arguments) -> None:
        arguments.number("rounds", "rounds of each measurement", 3, 1, 100, fast=1)
        arguments.number("seconds", "length of each measurement", 10.0, 0.1, 3600, fast=1.5)

    def measure_all(self, cluster: clusters.Cluster, names: Iterable[str]) -> dict[str, Report]:
        found = {}
        for name in names:
            operation, clients, *others = name.split()
            load = Load(cluster.name, cluster.size, operation, int(clients), ROLES["follower" in others], keys=self.KEYS)
            if "grpc" in others:
                choices = [load._replace(channels=count) for count in self.CHANNELS if count <= load.clients]
                load = max(choices, key=lambda choice: self.run(cluster, choice, (self.TRIAL_SECONDS, self.WARMUP_SECONDS))[RATE])
            found[name] = self.run(cluster, load, (self.args.seconds, self.WARMUP_SECONDS))
        return found

    def run_round(self) -> dict[str, dict[str, Report]]:
        """Returns the reports by system and load."""
        args, found = self.args, {}
        directory = os.path.join(args.data, "nodes")
        with clusters.VaultDbAsEtcd(args.vaultdb, NODES, directory) as cluster:
            other = {"formation": formation_ms(cluster)}
            other |= {f"{level} {depth}": pipelined(cluster, level, depth, self.TRIAL_SECONDS) for level, depth in self.PIPELINES}
            self.prefill(cluster, self.KEYS)
            found[OURS] = self.measure_all(cluster, self.LOADS) | {"other": other}
        with self.cluster(ETCD, NODES) as cluster:
            other = {"formation": formation_ms(cluster)}
            self.prefill(cluster, self.KEYS)
            found[ETCD] = self.measure_all(cluster, (name for name in self.LOADS if "grpc" in name)) | {"other": other}
        for system, binary, *numbers in ((HELLO, args.hello, 1, VALUE_BYTES), (EPOLL, args.epoll, VALUE_BYTES)):
            with clusters.Hello(binary, directory, *numbers) as server:
                found[system] = self.measure_all(server, ["get 64"])
        return found

    def main(self) -> None:
        args = self.args
        rounds = [self.run_round() for _ in self.rounds()]

        def row(title: str, load: str, field: str) -> list[str]:
            by_system = ([each[system].get(load, {}) for each in rounds] for system in rounds[0])
            ours, theirs, *limits = ([report[field] for report in reports if field in report] for reports in by_system)
            cells = [f"{statistics.median(values):,.0f}" if values else "–" for values in (ours, theirs, *limits)]
            is_rate = field.endswith("_per_s")
            compared = spread([a / b if is_rate else b / a for a, b in zip(ours, theirs, strict=True)]) if theirs else "–"
            return [title, f"{cells[0]} ({min(ours):,.0f}–{max(ours):,.0f})", cells[1], compared, *cells[2:]]

        failed = errors([report for each in rounds for system in each.values() for load, report in system.items() if load != "other"])
        script.publish(args, [
            *machine.describe(args.data),
            f"- {version(args.vaultdb)} with -join and {version(args.etcd)} with a static list; {NODES} nodes and the load on this machine",
            f"- {self.KEYS:,} keys, values of {VALUE_BYTES} bytes; medians of {args.rounds} rounds of {args.seconds:g} s; errors: {failed}",
            "", *table(["", "VaultDB (min–max)", ETCD, "ratio (min–max)", HELLO, EPOLL], [row(*each) for each in self.ROWS]),
        ], {"all": rounds})


def formation_ms(cluster: clusters.Cluster) -> float:
    write = f"http://{cluster.etcd_endpoint(0)}/v3/kv/put", {"key": "YQ==", "value": "RU5E"}
    checks.wait_until("the first write", clusters.START_SECONDS_MAX, lambda: clusters.ask(*write), clusters.FORMED_POLL_SECONDS)
    return float(time.monotonic() - cluster.started) * 1000


def pipelined(cluster: clusters.Cluster, level: str, depth: int, seconds: float) -> float:
    """Reads per second of the key of the first write."""
    requests = f"GET /v1/kv/a?consistency={level} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() * depth
    with socket.create_connection(("127.0.0.1", cluster.client_port + cluster.wait_leader()), clusters.ASK_SECONDS_MAX) as connection:
        count, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            connection.sendall(requests)
            answers = b""
            while answers.count(b"\r\n\r\nEND") < depth:
                if not (piece := connection.recv(65536)):
                    raise checks.Failed("the node closed a pipelined connection")
                answers += piece
            count += depth
    return count / seconds


class Compare(Suite):
    """Compares writes of VaultDB and etcd. Both get the same load in turn, each on a fresh cluster while the other one is stopped."""

    # These numbers of channels to etcd are tried, by clients.
    CHANNELS = {1: [1], 64: [1, 8], 256: [1, 4, 16]}
    BATCH_CLIENTS = 64
    BATCH_CHANNELS = [1, 8]

    @staticmethod
    def add_flags(arguments: script.Arguments) -> None:
        arguments.number("rounds", "rounds of each measurement", 3, 1, 100)
        arguments.number("seconds", "length of each measurement", 6.0, 0.1, 3600, fast=1.5)
        arguments.number("warmup", "load before it", 1.5, 0.1, 600, fast=0.5)
        arguments.add_argument("--nodes", type=script.some_of(range(1, 8)), default=[1, 3, 5], help="cluster sizes (default 1,3,5)")

    def run_round(self, system: str, nodes: int) -> list[tuple[float, float]]:
        """Returns the memory of the nodes. Batches and writes through a follower are measured on five nodes only."""
        with self.cluster(system, nodes) as cluster:
            for clients in CLIENTS:
                if system == ETCD:
                    self.measure_etcd(cluster, Load(ETCD, nodes, "put", clients))
                else:
                    for role in ROLES if nodes == NODES else ["leader"]:
                        self.measure(cluster, Load(OURS, nodes, "put", clients, role))
            if nodes == NODES:
                for count in self.BATCH_CHANNELS if system == ETCD else [0]:
                    self.measure(cluster, Load(system, nodes, "batch", self.BATCH_CLIENTS, channels=count))
            return list(cluster.memory_mib())

    def row(self, nodes: int, clients: int, operation: str = "put") -> list[object]:
        ours = self.reports[Load(OURS, nodes, operation, clients)]
        channels, theirs = self.best(Load(ETCD, nodes, operation, clients))
        return [nodes, clients, *versus(ours, theirs, latency_ms), channels, cpu_us(CLIENT_CPU, ours, theirs), errors(ours + theirs)]

    def follower_row(self, clients: int) -> list[object]:
        leader, follower = (self.reports[Load(OURS, NODES, "put", clients, role)] for role in ROLES)
        return [clients, *versus(leader, follower, latency_ms, inverse=True), errors(leader + follower)]

    def main(self) -> None:
        args = self.args
        lines = [
            *machine.describe(args.data),
            f"- {version(args.vaultdb)} and {version(args.etcd)}; nodes and load on this machine, one system at a time",
            f"- {args.rounds} rounds in turn on fresh clusters, {args.seconds:g} s each after {args.warmup:g} s; medians;"
            " ratios compare the two runs of a round; closed loop",
            f"- {KEYS:,} keys of 16 bytes, values of {VALUE_BYTES} bytes; both sync every write to disk, on the same file system",
        ]
        memory: dict[tuple[int, str], list[tuple[float, float]]] = {}
        for nodes in args.nodes:
            with self.cluster(ETCD, nodes) as cluster:
                for clients in CLIENTS:
                    self.try_channels(cluster, Load(ETCD, nodes, "put", clients), self.CHANNELS[clients], shorter=3)
            for _ in self.rounds():
                for system in (OURS, ETCD):
                    memory.setdefault((nodes, system), []).extend(self.run_round(system, nodes))
        head = (
            "nodes | clients | VaultDB/s | etcd/s | ratio (min–max) | VaultDB p50 / p99 ms | etcd p50 / p99 ms | etcd channels"
            " | client µs VaultDB / etcd | errors"
        )
        lines += section("Writes to the leader", head, (self.row(nodes, clients) for nodes, clients in product(args.nodes, CLIENTS)))
        if NODES in args.nodes:
            title = "Batches of 100 pairs (`POST /key`; a transaction in etcd), in pairs per second"
            lines += section(title, head, [self.row(NODES, self.BATCH_CLIENTS, "batch")])
            lines += section(
                f"Writes to a follower compared with writes to the leader (VaultDB, {NODES} nodes)",
                "clients | leader/s | follower/s | follower / leader (min–max) | leader p50 / p99 ms | follower p50 / p99 ms | errors",
                map(self.follower_row, CLIENTS),
            )
        lines += section(
            "Memory per node after these loads, maximum over all nodes and rounds, in MiB", "nodes | system | resident at the end | peak",
            ([*key, *(f"{max(values):.0f}" for values in zip(*found, strict=True))] for key, found in sorted(memory.items())),
        )
        self.publish(*lines, *self.trial_section("nodes", "writes/s"))


class Reads(Suite):
    """Measures reads of VaultDB at each consistency level, next to etcd and to an actix-web server that does nothing else."""

    PROGRAMS = ["hello"]
    ETCD_LEVELS = ["linearizable", "serializable"]
    # These numbers of channels to etcd are tried, by clients.
    CHANNELS = {1: [1], 64: [1, 4, 8], 256: [1, 4, 16]}
    # Single nodes show the effect of the cache and of the number of keys.
    SINGLE_KEYS = [KEYS, 1_000_000]
    SINGLE_CLIENTS = [1, 64]
    # This many seconds of reads reach nearly all of 100,000 keys, and so fill the caches of a single node.
    WARM_SECONDS = 5.0
    # Above this share of a processor the load generator may be the bottleneck.
    GENERATOR_BUSY_MAX = 0.9
    # The hello-world server has as many threads as a node.
    WORKERS = max(1, len(os.sched_getaffinity(0)) // 2)

    @staticmethod
    def add_flags(arguments: script.Arguments) -> None:
        arguments.number("rounds", "rounds of everything", 3, 1, 100, fast=2)
        arguments.number("seconds", "length of each measurement", 2.0, 0.1, 600, fast=0.5)
        arguments.number("warmup", "load before it", 0.5, 0.1, 600, fast=0.2)
        arguments.add_argument("--levels", type=script.some_of(LEVELS), default=LEVELS, help="levels to measure (default: all)")

    @staticmethod
    def single(clients: int, level: str, keys: int, cache: bool = True, zipf: bool = False) -> Load:
        return Load(OURS, 1, "get", clients, level=level, keys=keys, zipf=zipf, variant="with cache" if cache else "without cache")

    def run_round(self, singles: dict[tuple[int, bool], clusters.Cluster]) -> None:
        with self.cluster(OURS, NODES, KEYS) as cluster:
            for clients, level, role in product(CLIENTS, self.args.levels, ROLES):
                self.measure(cluster, Load(OURS, NODES, "get", clients, role, level))
        with clusters.Hello(self.args.hello, os.path.join(self.args.data, "hello"), self.WORKERS, VALUE_BYTES) as cluster:
            for clients in CLIENTS:
                self.measure(cluster, Load(HELLO, 1, "get", clients))
        with self.cluster(ETCD, NODES, KEYS) as cluster:
            for load, role in product(self.trials, ROLES):
                self.measure_etcd(cluster, load._replace(role=role))
        with self.cluster(OURS, 1, KEYS) as cluster:
            for clients, level in product(CLIENTS, self.args.levels):
                self.measure(cluster, Load(OURS, 1, "get", clients, level=level))
        for clients, ((keys, cache), node) in product(self.SINGLE_CLIENTS, singles.items()):
            for zipf in (False, True):
                before = cache_counters(node)
                report = self.measure(node, self.single(clients, "stale", keys, cache, zipf))
                hits, misses = (b - a for a, b in zip(before, cache_counters(node), strict=True))
                report["hit_share"] = hits / max(hits + misses, 1)
            if cache:
                self.measure(node, self.single(clients, "linearizable", keys))

    def five_rows(self, clients: int) -> Iterator[list[object]]:
        limit = self.reports[Load(HELLO, 1, "get", clients)]

        def row(system: str, level: str, role: str, reports: list[Report], to_etcd: str, to_limit: str) -> list[object]:
            busy = median(reports, "generator_busy")
            return [
                clients, system, level, role, rate(reports), latency_us(reports), to_etcd, to_limit, cpu_us(SERVER_CPU, reports),
                cpu_us(CLIENT_CPU, reports), f"{100 * busy:.0f} %{' (!)' if busy > self.GENERATOR_BUSY_MAX else ''}", errors(reports),
            ]

        for level, role in product(self.args.levels, ROLES):
            ours = self.reports[Load(OURS, NODES, "get", clients, role, level)]
            _, theirs = self.best(Load(ETCD, NODES, "get", clients, role, "serializable" if level == "stale" else "linearizable"))
            yield row(OURS, level, role, ours, ratio(ours, theirs), ratio(ours, limit))
        for level, role in product(self.ETCD_LEVELS, ROLES):
            channels, theirs = self.best(Load(ETCD, NODES, "get", clients, role, level))
            yield row(f"etcd, {channels} channel(s)", level, role, theirs, "1", ratio(theirs, limit))
        yield row(HELLO, "", "", limit, "", "1")

    def one_row(self, clients: int, level: str) -> list[object]:
        one, five = (self.reports[Load(OURS, nodes, "get", clients, level=level)] for nodes in (1, NODES))
        return [clients, level, *versus(one, five, latency_us, inverse=True), errors(one + five)]

    def cache_row(self, keys: int, zipf: bool, clients: int) -> list[object]:
        cached, plain = (self.reports[self.single(clients, "stale", keys, cache, zipf)] for cache in (True, False))
        return [
            f"{keys:,}", f"Zipf {ZIPF}" if zipf else "uniform", clients, f"{100 * median(cached, 'hit_share'):.0f} %",
            *versus(cached, plain, latency_us), cpu_us(SERVER_CPU, cached, plain), errors(cached + plain),
        ]

    def size_row(self, level: str, clients: int) -> list[object]:
        few, many = (self.reports[self.single(clients, level, keys)] for keys in self.SINGLE_KEYS)
        costs = [ratio(few, many, field) for field in ("latency_us_p50", SERVER_CPU)]
        return [level, clients, *versus(few, many, latency_us, inverse=True), *costs, errors(few + many)]

    def tables(self) -> Iterator[str]:
        few, many = (f"{keys:,}" for keys in self.SINGLE_KEYS)
        yield from section(
            f"Five nodes, {KEYS:,} keys, all clients connected to one node",
            "clients | system | level | node | reads/s | p50 / p99 µs | × etcd (min–max) | × hello-world (min–max) | servers µs"
            " | client µs | client busy | errors",
            (row for clients in CLIENTS for row in self.five_rows(clients)),
        )
        yield from section(
            "One node compared with the leader of five",
            "clients | level | one/s | five/s | five / one (min–max) | one p50 / p99 µs | five p50 / p99 µs | errors",
            (self.one_row(*each) for each in product(CLIENTS, self.args.levels)),
        )
        yield from section(
            "One node with its cache (64 MiB) and without, stale reads",
            "keys | distribution | clients | hits | with/s | without/s | with / without (min–max) | with p50 / p99 µs"
            " | without p50 / p99 µs | server µs with / without | errors",
            (self.cache_row(*each) for each in product(self.SINGLE_KEYS, (False, True), self.SINGLE_CLIENTS)),
        )
        yield from section(
            f"One node with {few} and {many} keys, uniform; below 1, more keys cost more",
            f"level | clients | {few}: reads/s | {many}: reads/s | ratio in rate (min–max) | {few}: p50 / p99 µs | {many}: p50 / p99 µs"
            " | ratio in p50 (min–max) | ratio in CPU (min–max) | errors",
            (self.size_row(*each) for each in product(("linearizable", "stale"), self.SINGLE_CLIENTS)),
        )
        yield from self.trial_section("level", "reads/s")

    def main(self) -> None:
        args = self.args
        lines = [
            *machine.describe(args.data),
            f"- {version(args.vaultdb)} and {version(args.etcd)}; nodes and load on this machine, one cluster at a time",
            f"- {args.rounds} rounds, {args.seconds:g} s each after {args.warmup:g} s; medians; ratios compare two runs of one round;"
            " closed loop",
            f"- keys of 16 bytes, values of {VALUE_BYTES} bytes, every value checked; hello-world is actix-web with {self.WORKERS}"
            f" worker(s), as many as a node has, and a body of {VALUE_BYTES} bytes",
            "- servers µs: CPU time of all nodes per read; client µs: that of the load generator, which has one thread; (!) marks where"
            f" it is busy for more than {self.GENERATOR_BUSY_MAX:.0%} of the time",
        ]
        with self.cluster(ETCD, NODES, KEYS) as cluster:
            for level, clients in product(self.ETCD_LEVELS, CLIENTS):
                self.try_channels(cluster, Load(ETCD, NODES, "get", clients, level=level), self.CHANNELS[clients], shorter=2)
        # The single nodes run during all rounds, and one at a time gets load.
        with contextlib.ExitStack() as running:
            singles = {}
            for number, (keys, cache) in enumerate(product(self.SINGLE_KEYS, (True, False)), start=1):
                script.say(f"writing {keys:,} keys to a node with{'' if cache else 'out'} a cache")
                singles[keys, cache] = running.enter_context(self.cluster(OURS, 1, keys, cache, shift=100 * number))
                self.run(singles[keys, cache], self.single(64, "stale", keys, cache), (self.WARM_SECONDS, 0.1))
            for _ in self.rounds():
                self.run_round(singles)
        self.publish(*lines, *self.tables())


def cache_counters(node: clusters.Cluster) -> tuple[int, int]:
    """Hits and misses of a single node's cache."""
    status = checks.wait_until("the node's status", clusters.ASK_SECONDS_MAX, lambda: clusters.ask(node.url(0, "/status")))
    return status["store"]["cache"]["hits"], status["store"]["cache"]["misses"]


def writes(args: argparse.Namespace, flags: list[str]) -> int:
    """Measures durable writes per second on the leader of a local cluster. Further flags go to `vaultdb bench put`."""
    print(*machine.describe(args.data), f"- {args.nodes} nodes and the load on this machine\n", sep="\n", flush=True)
    with clusters.VaultDb(args.vaultdb, args.nodes, os.path.join(args.data, "nodes")) as cluster:
        endpoint = cluster.endpoint(cluster.wait_leader())
        return subprocess.run([args.vaultdb, "bench", "put", "--endpoints", endpoint, *flags], check=False).returncode


SUITES: dict[str, type[Summary | Compare | Reads]] = {"summary": Summary, "compare": Compare, "reads": Reads}


def main() -> int:
    selector = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    selector.add_argument("--rows", choices=[*SUITES, "writes"], default="summary")
    selected, sys.argv[1:] = selector.parse_known_args()
    if selected.rows == "writes":
        arguments = script.Arguments(writes.__doc__, name="writes")
        arguments.number("nodes", "size of the cluster", NODES, 1, 7)
        return writes(*arguments.parse())
    suite = SUITES[selected.rows]
    arguments = script.Arguments(suite.__doc__, "etcd", "etcd-load", *suite.PROGRAMS, fast=True, name=selected.rows)
    suite.add_flags(arguments)
    suite(arguments.parse_all()).main()
    return 0


if __name__ == "__main__":
    script.run(main)
