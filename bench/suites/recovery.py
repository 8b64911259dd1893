"""Measures for how long five nodes accept no writes while they form a cluster, restart, lose their leader or take a node back,
with and without pre-vote, next to etcd. Then measures how long an empty node takes to join.

A client sends one small write after another with a short timeout, each failed one to the next node. What counts is the time until
a write succeeds that began after the event. A node is disconnected by stopping it (SIGSTOP), which works the same for both systems.
"""

import base64
import contextlib
import http.client
import json
import os
import signal
import statistics
import threading
import time

import checks
import clusters
import loads
import machine
import script
from tables import table, version

NODES = 5
WRITE_SECONDS_MAX = 0.2
RECOVERY_SECONDS_MAX = 60
JOIN_SECONDS_MAX = 600
POLL_SECONDS = 0.005
# How long a node is stopped, and how long the cluster is observed after it continues.
STOPPED_SECONDS = 3
OBSERVED_SECONDS = 2
EVENTS = ["formation", "restart of all", "leader killed", "a node returns"]


class VaultDb(clusters.BootstrappedVaultDb):
    def request(self, key):
        return "PUT", f"/v1/kv/{key}?timeout={round(WRITE_SECONDS_MAX * 1000)}ms", "v"

    def term(self):
        found = [clusters.ask(self.url(node, "/status")) for node in range(self.size)]
        return max(status["cluster"]["term"] for status in found if status)


class Etcd(clusters.Etcd):
    def request(self, key):
        body = {"key": base64.b64encode(key.encode()).decode(), "value": "dg=="}
        return "POST", "/v3/kv/put", json.dumps(body)

    def term(self):
        found = [clusters.ask(self.url(node, "/v3/maintenance/status"), {}) for node in range(self.size)]
        return max(int(status["raftTerm"]) for status in found if status)


class Writer:
    """Sends one write after another. After a failure it switches to the next of `nodes`."""

    def __init__(self, cluster, nodes):
        self.cluster = cluster
        self.nodes = list(nodes)
        # (begin, end) of each acknowledged write, and the begin of each failed one.
        self.acknowledged = []
        self.failed = []
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join(timeout=RECOVERY_SECONDS_MAX)

    def run(self):
        failures, connection = 0, None
        while not self.stopped.is_set():
            begin = time.monotonic()
            if connection is None:
                connection = self.cluster.connect(self.nodes[failures % len(self.nodes)], WRITE_SECONDS_MAX)
            try:
                connection.request(*self.cluster.request(f"probe{failures % 100}"))
                answer = connection.getresponse()
                answer.read()
                succeeded = answer.status == 200
            except (OSError, http.client.HTTPException):
                succeeded = False
            if succeeded:
                self.acknowledged.append((begin, time.monotonic()))
            else:
                self.failed.append(begin)
                connection.close()
                connection = None
                failures += 1
                time.sleep(POLL_SECONDS)

    def first_after(self, moment):
        """Waits for the first acknowledged write that began after `moment`. Returns the seconds from `moment` to its end."""
        deadline = time.monotonic() + RECOVERY_SECONDS_MAX
        seen = 0
        while True:
            known = len(self.acknowledged)
            for begin, end in self.acknowledged[seen:known]:
                if begin >= moment:
                    return end - moment
            seen = known
            if time.monotonic() >= deadline:
                raise checks.Failed(f"{self.cluster.name}: no write within {RECOVERY_SECONDS_MAX} s")
            time.sleep(POLL_SECONDS)

    def longest_gap(self, since):
        """Longest time between two acknowledged writes."""
        ends = [since, *(end for _, end in self.acknowledged if end >= since)]
        return max((b - a for a, b in zip(ends, ends[1:])), default=0.0)


class Recovery:
    def __init__(self, args):
        self.args = args
        # (system, event) -> seconds of each run.
        self.times = {}
        # (system, "disturbance") -> for each node that returned: failed writes, new terms, whether the leader changed.
        self.disturbances = {}
        # ("join", keys) -> seconds.
        self.joins = {}

    def systems(self):
        def data(name):
            return os.path.join(self.args.data, name)

        return {
            "VaultDB": lambda: VaultDb(self.args.vaultdb, NODES, data("pre-vote")),
            "without pre-vote": lambda: VaultDb(self.args.vaultdb, NODES, data("none"), {"VAULTDB_PRE_VOTE": "false"}),
            "etcd": lambda: Etcd(self.args.etcd, NODES, data("etcd")),
        }

    def record(self, system, event, seconds):
        self.times.setdefault((system, event), []).append(seconds)
        script.say(f"  {system}: {event}: {seconds * 1000:.0f} ms")

    @contextlib.contextmanager
    def formed(self, system, cluster):
        """A running cluster. A client writes while it starts, since the start itself polls in long intervals."""
        with contextlib.ExitStack() as stack:
            with Writer(cluster, range(NODES)) as writer:
                stack.enter_context(cluster)
                self.record(system, "formation", writer.first_after(cluster.started))
            yield cluster

    def kill_leader(self, system, cluster):
        leader = cluster.wait_leader()
        with Writer(cluster, (node for node in range(NODES) if node != leader)) as writer:
            writer.first_after(time.monotonic())
            # The measurement begins at the signal, not at the exit.
            cluster.nodes[leader].send_signal(signal.SIGKILL)
            self.record(system, "leader killed", writer.first_after(time.monotonic()))
        cluster.nodes[leader].wait_exit(clusters.STOP_SECONDS_MAX)
        cluster.restart(leader)
        cluster.wait_leader()

    def stop_and_continue(self, system, cluster):
        leader, term = cluster.wait_leader(), cluster.term()
        stopped = (leader + 1) % NODES
        with Writer(cluster, (node for node in range(NODES) if node != stopped)) as writer:
            writer.first_after(time.monotonic())
            cluster.nodes[stopped].send_signal(signal.SIGSTOP)
            try:
                time.sleep(STOPPED_SECONDS)
            finally:
                cluster.nodes[stopped].send_signal(signal.SIGCONT)
            moment = time.monotonic()
            time.sleep(OBSERVED_SECONDS)
            self.record(system, "a node returns", writer.longest_gap(moment))
            failed = sum(begin >= moment for begin in writer.failed)
        changed = cluster.wait_leader() != leader
        self.disturbances.setdefault((system, "disturbance"), []).append((failed, cluster.term() - term, changed))

    def restart_all(self, system, cluster):
        cluster.kill_all()
        for node in range(NODES):
            cluster.restart(node)
        moment = time.monotonic()
        with Writer(cluster, range(NODES)) as writer:
            self.record(system, "restart of all", writer.first_after(moment))
        cluster.wait_leader()

    def measure(self, system, make):
        for _ in range(self.args.forms - 1):
            with self.formed(system, make()):
                pass
        with self.formed(system, make()) as cluster:
            for _ in range(self.args.kills):
                self.kill_leader(system, cluster)
            for _ in range(self.args.returns):
                self.stop_and_continue(system, cluster)
            loads.prefill(cluster, self.args.etcd_load if system == "etcd" else self.args.vaultdb, self.args.keys)
            cluster.wait_idle()
            for _ in range(self.args.restarts):
                self.restart_all(system, cluster)

    def join(self, keys):
        """An empty node joins a cluster of three."""
        with clusters.VaultDb(self.args.vaultdb, 3, os.path.join(self.args.data, "join")) as cluster:
            loads.prefill(cluster, self.args.vaultdb, keys)
            cluster.wait_idle()
            begin = time.monotonic()
            cluster.add_node()
            checks.wait_until("the empty node is a voter", JOIN_SECONDS_MAX, cluster.formed)
            self.joins[("join", keys)] = time.monotonic() - begin

    def run(self):
        for number in range(1, self.args.rounds + 1):
            script.say(f"round {number} of {self.args.rounds}")
            for system, make in self.systems().items():
                self.measure(system, make)
        for keys in self.args.joins:
            script.say(f"joining a cluster with {keys:,} keys")
            self.join(keys)

    def tables(self):
        names, rows = list(self.systems()), []
        for event in EVENTS:
            times = [[seconds * 1000 for seconds in self.times[(name, event)]] for name in names]
            ours, without, etcd = (statistics.median(each) for each in times)
            rows.append([
                event, str(len(times[0])), *(f"{statistics.median(each):.0f} / {max(each):.0f}" for each in times),
                f"{etcd / ours:.2f}", f"{100 * (1 - ours / without):.0f} %",
            ])
        yield from table(
            ["ms until the next acknowledged write", "runs", *(f"{name}: median / max" for name in names), "etcd / VaultDB",
             "saved by pre-vote"],
            rows,
        )
        rows = [
            [name, str(len(found)), *(str(sum(each)) for each in zip(*found))] for (name, _), found in self.disturbances.items()
        ]
        yield from ["", *table(["a node returns", "runs", "failed writes", "new terms", "leader changes"], rows)]
        joins = [[f"{keys:,}", f"{seconds:.1f}"] for (_, keys), seconds in self.joins.items()]
        yield from ["", *table(["keys", "s until an empty node is a voter"], joins)]


def main():
    arguments = script.Arguments(__doc__.split("\n\n")[0], "etcd", "etcd-load", fast=True)
    arguments.number("rounds", "rounds over all systems", 3, 1, 100, fast=2)
    arguments.number("keys", "keys in the cluster when all nodes restart", 1_000_000, 1, 10_000_000, fast=50_000)
    arguments.add_argument(
        "--joins", type=script.some_of(range(1, 10_000_001)), metavar="N,N",
        help="keys in the cluster when an empty node joins (default 100000,1000000,5000000, with --fast 100000)",
    )
    args = arguments.parse_all()
    args.forms, args.kills, args.returns, args.restarts = (2, 3, 1, 1) if args.fast else (4, 7, 2, 3)
    args.joins = args.joins or ([100_000] if args.fast else [100_000, 1_000_000, 5_000_000])
    lines = [
        *machine.describe(args.data),
        f"- {version(args.vaultdb)} and {version(args.etcd)} with their defaults; {NODES} nodes and the client on this machine,"
        " one system at a time",
        f"- {args.rounds} rounds of {args.forms} fresh clusters of each system; restarts with {args.keys:,} keys; a returning node"
        f" was stopped for {STOPPED_SECONDS} s: the longest time between two acknowledged writes in the next {OBSERVED_SECONDS} s",
    ]
    recovery = Recovery(args)
    recovery.run()
    script.publish(args, [*lines, "", *recovery.tables()], recovery.times | recovery.disturbances | recovery.joins)


if __name__ == "__main__":
    script.run(main)
