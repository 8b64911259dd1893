"""Measures reads of VaultDB at each consistency level, next to etcd and to an actix-web server that does nothing else."""

import contextlib
import os

import clusters
import loads
import machine
import script
from tables import errors, latency_us, median, rate, ratio, table, version

NODES = 5
CLIENTS = [1, 64, 256]
LEVELS = ["linearizable", "lease", "stale"]
ETCD_LEVELS = ["linearizable", "serializable"]
ROLES = ["leader", "follower"]
KEYS = 100_000
KEYS_MANY = 1_000_000
VALUE_BYTES = 100
# Single nodes, which show the effect of the cache and of the number of keys.
SINGLE_CLIENTS = [1, 64]
ZIPF = "0.99"
# Fills the caches of a single node: enough reads to reach nearly all of 100,000 keys.
WARM_SECONDS = 5.0
# Numbers of channels to etcd that are tried, by clients.
CHANNELS = {1: [1], 64: [1, 4, 8], 256: [1, 4, 16]}
# Above this share of a processor the load generator may be the bottleneck.
GENERATOR_BUSY_MAX = 0.9


class Reads:
    def __init__(self, args):
        self.args = args
        self.time = (args.seconds, args.warmup)
        # (what was measured) -> one report for each round.
        self.reports = {}
        # (level, clients) -> {channels to etcd: report} of a first short run.
        self.trials = {}
        # As many threads as a node has.
        self.workers = max(1, len(os.sched_getaffinity(0)) // 2)

    def vaultdb(self, name, nodes, settings=None, shift=0):
        return clusters.VaultDb(self.args.vaultdb, nodes, os.path.join(self.args.data, name), settings, shift)

    @contextlib.contextmanager
    def etcd(self):
        with clusters.Etcd(self.args.etcd, NODES, os.path.join(self.args.data, "etcd")) as cluster:
            loads.prefill(cluster, self.args.etcd_load, KEYS)
            cluster.wait_idle()
            yield cluster

    def get(self, clients, level, keys=KEYS, *flags, time=None):
        checked = ["--consistency", level, "--keys", str(keys), "--verify", *flags]
        return lambda endpoint: loads.vaultdb(self.args.vaultdb, endpoint, clients, time or self.time, "get", checked)

    def etcd_get(self, clients, level, channels, time=None):
        flags = ["--consistency", level, "--keys", str(KEYS)]
        return lambda endpoint: loads.etcd(self.args.etcd_load, endpoint, clients, time or self.time, channels, "get", flags)

    def measure(self, cell, cluster, load, role="leader"):
        report = loads.measure(cluster, load, self.time, follower=role == "follower")
        self.reports.setdefault(cell, []).append(report)
        script.say(f"  {' '.join(str(part) for part in cell)}: {report['requests_per_s']:.0f}/s, p50 {report['latency_us_p50']} µs")
        return report

    def try_channels(self):
        time = (self.args.seconds / 2, self.args.warmup / 2)
        with self.etcd() as cluster:
            for level in ETCD_LEVELS:
                for clients in CLIENTS:
                    self.trials[(level, clients)] = {
                        channels: loads.measure(cluster, self.etcd_get(clients, level, channels, time), time)
                        for channels in CHANNELS[clients]
                    }

    def five_nodes(self):
        with self.vaultdb("five", NODES) as cluster:
            loads.prefill(cluster, self.args.vaultdb, KEYS)
            cluster.wait_idle()
            for clients in CLIENTS:
                for level in self.args.levels:
                    for role in ROLES:
                        self.measure(("VaultDB", level, role, clients), cluster, self.get(clients, level), role)

    def hello_world(self):
        directory = os.path.join(self.args.data, "hello")
        with clusters.Hello(self.args.hello, directory, self.workers, VALUE_BYTES) as cluster:
            for clients in CLIENTS:
                self.measure(
                    ("hello-world", clients), cluster,
                    lambda endpoint: loads.vaultdb(self.args.vaultdb, endpoint, clients, self.time, "get"),
                )

    def etcd_five_nodes(self):
        with self.etcd() as cluster:
            for (level, clients), trials in self.trials.items():
                for role in ROLES:
                    for channels in loads.best_channels(trials):
                        cell = ("etcd", level, role, clients, channels)
                        self.measure(cell, cluster, self.etcd_get(clients, level, channels), role)

    def one_node(self):
        with self.vaultdb("one", 1) as cluster:
            loads.prefill(cluster, self.args.vaultdb, KEYS)
            cluster.wait_idle()
            for clients in CLIENTS:
                for level in self.args.levels:
                    self.measure(("one node", level, clients), cluster, self.get(clients, level))

    @contextlib.contextmanager
    def single_nodes(self):
        """(keys, cached) -> a single node. All run for the whole benchmark; one at a time gets load."""
        with contextlib.ExitStack() as stack:
            nodes = {}
            for keys in (KEYS, KEYS_MANY):
                for cached in (True, False):
                    number = len(nodes) + 1
                    settings = {} if cached else {"VAULTDB_CACHE_BYTES": "0"}
                    node = stack.enter_context(self.vaultdb(f"single{number}", 1, settings, 100 * number))
                    script.say(f"writing {keys:,} keys to a node with{'' if cached else 'out'} a cache")
                    loads.prefill(node, self.args.vaultdb, keys)
                    node.wait_idle()
                    self.get(64, "stale", keys, time=(WARM_SECONDS, 0.1))(node.endpoint(0))
                    nodes[(keys, cached)] = node
            yield nodes

    def measure_single(self, nodes):
        for clients in SINGLE_CLIENTS:
            for (keys, cached), node in nodes.items():
                for draw, flags in (("uniform", []), ("zipf", ["--zipf", ZIPF])):
                    before = cache_counters(node)
                    cell = ("single", "stale", keys, cached, draw, clients)
                    report = self.measure(cell, node, self.get(clients, "stale", keys, *flags))
                    hits, misses = (b - a for a, b in zip(before, cache_counters(node)))
                    report["hit_share"] = hits / max(hits + misses, 1)
                if cached:
                    cell = ("single", "linearizable", keys, cached, "uniform", clients)
                    self.measure(cell, node, self.get(clients, "linearizable", keys))

    def run(self):
        script.say("trying numbers of channels to etcd")
        self.try_channels()
        with self.single_nodes() as nodes:
            for number in range(1, self.args.rounds + 1):
                script.say(f"round {number} of {self.args.rounds}")
                self.five_nodes()
                self.hello_world()
                self.etcd_five_nodes()
                self.one_node()
                self.measure_single(nodes)

    def best_etcd(self, level, role, clients):
        """The number of channels with the highest median rate, and its reports."""
        found = {key[4]: reports for key, reports in self.reports.items() if key[:4] == ("etcd", level, role, clients)}
        channels = max(found, key=lambda channels: median(found[channels], "requests_per_s"))
        return channels, found[channels]

    def single(self, level, clients, draw="uniform"):
        """(keys, cached) -> reports."""
        return lambda keys, cached=True: self.reports[("single", level, keys, cached, draw, clients)]

    def five_rows(self):
        for clients in CLIENTS:
            limit = self.reports[("hello-world", clients)]
            for level in self.args.levels:
                for role in ROLES:
                    ours = self.reports[("VaultDB", level, role, clients)]
                    _, theirs = self.best_etcd("serializable" if level == "stale" else "linearizable", role, clients)
                    compared = [ratio(ours, theirs), ratio(ours, limit)]
                    yield [str(clients), "VaultDB", level, role, rate(ours), latency_us(ours), *compared, *cost(ours)]
            for level in ETCD_LEVELS:
                for role in ROLES:
                    channels, theirs = self.best_etcd(level, role, clients)
                    name, compared = f"etcd, {channels} channel(s)", ["1", ratio(theirs, limit)]
                    yield [str(clients), name, level, role, rate(theirs), latency_us(theirs), *compared, *cost(theirs)]
            yield [str(clients), "hello-world", "", "", rate(limit), latency_us(limit), "", "1", *cost(limit)]

    def one_rows(self):
        for clients in CLIENTS:
            for level in self.args.levels:
                one, five = self.reports[("one node", level, clients)], self.reports[("VaultDB", level, "leader", clients)]
                yield [
                    str(clients), level, rate(one), rate(five), ratio(five, one), latency_us(one), latency_us(five),
                    errors(one + five),
                ]

    def cache_rows(self):
        for keys in (KEYS, KEYS_MANY):
            for draw in ("uniform", "zipf"):
                for clients in SINGLE_CLIENTS:
                    cached, plain = (self.single("stale", clients, draw)(keys, cached) for cached in (True, False))
                    cpu = " / ".join(f"{median(each, 'server_cpu_us_per_request'):.1f}" for each in (cached, plain))
                    yield [
                        f"{keys:,}", draw if draw == "uniform" else f"Zipf {ZIPF}", str(clients),
                        f"{100 * median(cached, 'hit_share'):.0f} %", rate(cached), rate(plain), ratio(cached, plain),
                        latency_us(cached), latency_us(plain), cpu, errors(cached + plain),
                    ]

    def size_rows(self):
        for level in ("linearizable", "stale"):
            for clients in SINGLE_CLIENTS:
                few, many = (self.single(level, clients)(keys) for keys in (KEYS, KEYS_MANY))
                yield [
                    level, str(clients), rate(few), rate(many), ratio(few, many), latency_us(few), latency_us(many),
                    ratio(many, few, "latency_us_p50"), ratio(many, few, "server_cpu_us_per_request"), errors(few + many),
                ]

    def tables(self):
        yield from [f"Five nodes, {KEYS:,} keys, all clients connected to one node:", ""]
        yield from table(
            ["clients", "system", "level", "node", "reads/s", "p50 / p99 µs", "× etcd (min–max)", "× hello-world (min–max)",
             "servers µs", "client µs", "client busy", "errors"],
            self.five_rows(),
        )
        yield from ["", "One node compared with the leader of five:", ""]
        yield from table(
            ["clients", "level", "one/s", "five/s", "five / one (min–max)", "one p50 / p99 µs", "five p50 / p99 µs", "errors"],
            self.one_rows(),
        )
        yield from ["", "One node with its cache (64 MiB) and without, stale reads:", ""]
        yield from table(
            ["keys", "distribution", "clients", "hits", "with/s", "without/s", "with / without (min–max)", "with p50 / p99 µs",
             "without p50 / p99 µs", "server µs with / without", "errors"],
            self.cache_rows(),
        )
        yield from ["", f"One node with {KEYS:,} and {KEYS_MANY:,} keys, uniform; above 1, more keys cost more:", ""]
        yield from table(
            ["level", "clients", f"{KEYS:,}: reads/s", f"{KEYS_MANY:,}: reads/s", "cost in rate (min–max)",
             f"{KEYS:,}: p50 / p99 µs", f"{KEYS_MANY:,}: p50 / p99 µs", "cost in p50 (min–max)", "cost in CPU (min–max)", "errors"],
            self.size_rows(),
        )
        yield from ["", "Numbers of channels to etcd, one short run each:", ""]
        yield from table(
            ["level", "clients", "channels", "reads/s", "client µs"],
            [[level, str(clients), str(channels), f"{report['requests_per_s']:,.0f}", f"{report['client_cpu_us_per_request']:.1f}"]
             for (level, clients), reports in self.trials.items() for channels, report in reports.items()],
        )


def cache_counters(node):
    """Hits and misses of a single node's cache."""
    status = clusters.wait_until("the node's status", clusters.ASK_SECONDS_MAX, lambda: clusters.ask(node.url(0, "/status")))
    cache = status["store"]["cache"]
    return cache["hits"], cache["misses"]


def cost(reports):
    busy = median(reports, "generator_busy")
    return [
        f"{median(reports, 'server_cpu_us_per_request'):.1f}", f"{median(reports, 'client_cpu_us_per_request'):.1f}",
        f"{100 * busy:.0f} %{' (!)' if busy > GENERATOR_BUSY_MAX else ''}", errors(reports),
    ]


def main():
    arguments = script.Arguments(__doc__, "hello", "etcd", "etcd-load", fast=True)
    arguments.number("rounds", "rounds of everything", 3, 1, 100, fast=2)
    arguments.number("seconds", "length of each measurement", 2.0, 0.1, 600, fast=0.5)
    arguments.number("warmup", "load before it", 0.5, 0.1, 600, fast=0.2)
    arguments.add_argument("--levels", type=script.some_of(LEVELS), default=LEVELS, help="levels to measure (default: all)")
    args = arguments.parse_all()
    reads = Reads(args)
    lines = [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} and {version(args.etcd)}; nodes and load on this machine, one cluster at a time",
        f"- {args.rounds} rounds, {args.seconds:g} s each after {args.warmup:g} s; medians; ratios compare two runs of one round;"
        " closed loop",
        f"- keys of 16 bytes, values of {VALUE_BYTES} bytes, every value checked; hello-world is actix-web with {reads.workers}"
        f" worker(s), as many as a node has, and a body of {VALUE_BYTES} bytes",
        "- servers µs: CPU time of all nodes per read; client µs: that of the load generator, which has one thread; (!) marks where"
        f" it is busy for more than {GENERATOR_BUSY_MAX:.0%} of the time",
    ]
    reads.run()
    script.publish(args, [*lines, "", *reads.tables()], reads.reports)


if __name__ == "__main__":
    script.run(main)
