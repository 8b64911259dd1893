"""Measures three secure nodes under a real Kubernetes API server, next to etcd: Pods, the loss of the leader, and idle time.

Both stores and their API servers run at the same time, and the work alternates between them, so that disturbances affect both.
"""

import argparse
import contextlib
import itertools
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import certified
import checks
import clusters
import control_plane
import lease_renewals
import machine
import script
from control_plane import ControlPlane
from systems import ETCD, THIS
from tables import table, version

PODS = "/api/v1/namespaces/default/pods"
MAPS = "/api/v1/namespaces/default/configmaps"
CLIENTS = 32
# Each step is split into this many turns for each store.
TURNS = 4
# As kubectl asks for them.
PAGE_OBJECTS = 500
FAILOVER_WRITERS = 4
# Before and after the leader is killed.
WRITES_PER_WRITER = 20
# The API server pauses between its attempts to connect to a node that is down.
RECONNECT_SECONDS = 3
IDLE_WARMUP_SECONDS = 5
WITHOUT_CLIENTS = "idle without clients"
WITH_CLIENTS = "idle with a control plane"
STEPS = ["create", "update", "list", "delete"]


def pod(number: int) -> dict[str, object]:
    container = {
        "name": "app", "image": f"registry.example/app:{number}", "ports": [{"containerPort": 8080}],
        "env": [{"name": f"SETTING_{index}", "value": f"{hash((number, index)):x}"} for index in range(5)],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
    }
    return {"metadata": {"name": f"pod-{number}", "labels": {"app": f"app-{number % 100}"}}, "spec": {"containers": [container]}}


def cpu_seconds(store: certified.Store) -> float:
    """From the processes' own clocks, see clock_getcpuclockid(3). The ticks in /proc are too coarse for idle nodes."""
    return sum(time.clock_gettime(~node.pid << 3 | 2) for node in store.nodes)


def cpu_percent(stores: list[certified.Store], seconds: float) -> list[float]:
    """Of one processor, for each store, during the next seconds."""
    began, before = time.monotonic(), [cpu_seconds(store) for store in stores]
    time.sleep(seconds)
    return [100 * (cpu_seconds(store) - used) / (time.monotonic() - began) for store, used in zip(stores, before, strict=True)]


def longest_write_ms(plane: ControlPlane) -> float:
    """While the leader is killed. A write that fails is repeated, and its time includes all attempts."""
    taken: list[list[float]] = [[] for _ in range(FAILOVER_WRITERS)]
    done = threading.Event()

    def write(writer: int) -> None:
        while not done.is_set():
            began = time.monotonic()
            plane.api.call("PATCH", f"{MAPS}/writer-{writer}", {"data": {"time": str(began)}})
            taken[writer].append(time.monotonic() - began)

    def wait_for_writes() -> None:
        goals = [len(times) + WRITES_PER_WRITER for times in taken]
        checks.wait_until(
            f"writes on {plane.store.name}", clusters.START_SECONDS_MAX,
            lambda: all(len(times) >= goal for times, goal in zip(taken, goals, strict=True)),
        )

    leader = plane.store.wait_leader()
    with ThreadPoolExecutor(FAILOVER_WRITERS) as threads:
        writers = threads.map(write, range(FAILOVER_WRITERS))
        try:
            wait_for_writes()
            plane.store.kill(leader)
            wait_for_writes()
        finally:
            done.set()
        list(writers)
    plane.store.restart(leader)
    plane.store.wait_leader()
    return 1000 * max(map(max, taken))


class Comparison:
    def __init__(self, args: argparse.Namespace, planes: dict[str, ControlPlane]) -> None:
        self.args = args
        self.planes = planes
        # (what, system) -> one value for each turn or round.
        self.values: dict[tuple[str, str], list[float]] = {}
        self.turns = itertools.count()

    def add(self, what: str, name: str, value: float) -> None:
        self.values.setdefault((what, name), []).append(value)

    def alternate(self) -> Iterator[tuple[str, ControlPlane]]:
        found = list(self.planes.items())
        return reversed(found) if next(self.turns) % 2 else iter(found)

    def idle(self, what: str) -> None:
        script.say(f"  {what}")
        time.sleep(IDLE_WARMUP_SECONDS)
        percents = cpu_percent([plane.store for plane in self.planes.values()], self.args.idle)
        for name, percent in zip(self.planes, percents, strict=True):
            self.add(what, name, percent)

    def wait_idle(self, name: str) -> None:
        """Until the flushes and compactions that a turn has left behind are done."""
        limit = self.values[WITH_CLIENTS, name][0] + 100 * clusters.IDLE_SHARE_MAX
        checks.wait_until(
            f"{name} is idle", clusters.IDLE_SECONDS_MAX,
            lambda: cpu_percent([self.planes[name].store], clusters.IDLE_PROBE_SECONDS)[0] <= limit, poll_seconds=0,
        )

    def turn(self, step: str, work: Callable[[ControlPlane], object]) -> None:
        for name, plane in self.alternate():
            began, before = time.monotonic(), cpu_seconds(plane.store)
            work(plane)
            self.add("seconds", name, time.monotonic() - began)
            self.wait_idle(name)
            self.add(step, name, cpu_seconds(plane.store) - before)

    def each_pod(self, step: str, request: Callable[[int], tuple[str, str, dict[str, object] | None]]) -> None:
        script.say(f"  {step}")
        with ThreadPoolExecutor(CLIENTS) as threads:
            for first in range(TURNS):
                def work(plane: ControlPlane, first: int = first) -> None:
                    all(threads.map(lambda number: plane.api.call(*request(number)), range(first, self.args.pods, TURNS)))

                self.turn(step, work)

    def pods(self) -> None:
        def check_list(plane: ControlPlane, count: int) -> None:
            found = [item["metadata"]["labels"].get("state") for page in plane.api.pages(PODS, PAGE_OBJECTS) for item in page["items"]]
            if found != ["updated"] * count:
                raise checks.Failed(f"{plane.store.name} lists {len(found)} Pods, {found.count('updated')} of them updated, not {count}")

        self.each_pod("create", lambda number: ("POST", PODS, pod(number)))
        self.each_pod("update", lambda number: ("PATCH", f"{PODS}/pod-{number}", {"metadata": {"labels": {"state": "updated"}}}))
        self.turn("list", lambda plane: check_list(plane, self.args.pods))
        self.each_pod("delete", lambda number: ("DELETE", f"{PODS}/pod-{number}", None))
        for plane in self.planes.values():
            check_list(plane, 0)

    def failovers(self) -> None:
        for plane, writer in itertools.product(self.planes.values(), range(FAILOVER_WRITERS)):
            plane.api.call("POST", MAPS, {"metadata": {"name": f"writer-{writer}"}})
        for _ in range(self.args.rounds):
            for name, plane in self.alternate():
                self.add("failover", name, longest_write_ms(plane))
                script.say(f"  {name}, the leader is killed: {self.values['failover', name][-1]:.0f} ms")
            time.sleep(RECONNECT_SECONDS)

    def run(self) -> None:
        self.idle(WITHOUT_CLIENTS)
        for plane in self.planes.values():
            plane.start_api_server()
            plane.start_controllers()
        self.idle(WITH_CLIENTS)
        for plane in self.planes.values():
            plane.stop_controllers()
        self.pods()
        self.failovers()
        for name, plane in self.alternate():
            self.add("renewals", name, lease_renewals.p99_ms(plane))
            self.wait_idle(name)

    def results(self) -> list[str]:
        def row(title: str, whats: list[str], combine: Callable[[list[float]], float], digits: int) -> list[str]:
            ours, theirs = (combine([value for what in whats for value in self.values[what, name]]) for name in (THIS, ETCD))
            return [title, f"{ours:,.{digits}f}", f"{theirs:,.{digits}f}", f"{theirs / ours:.2f}"]

        return list(table(["", THIS, ETCD, f"{ETCD} / {THIS}"], [
            row(f"{self.args.pods:,} Pods: CPU of all nodes, s", STEPS, sum, 2),
            *(row(f"of that, {step}", [step], sum, 2) for step in STEPS),
            row("duration, s", ["seconds"], sum, 1),
            row("longest write while the leader is killed: median of the rounds, ms", ["failover"], statistics.median, 0),
            row("the same, worst round, ms", ["failover"], max, 0),
            row("renewal of a Lease beside a flood of large objects, p99, ms", ["renewals"], max, 0),
            *(row(f"{what}: CPU of all nodes, % of a core", [what], sum, 2) for what in (WITHOUT_CLIENTS, WITH_CLIENTS)),
        ]))


def main() -> None:
    arguments = script.Arguments(__doc__.split("\n\n")[0], "etcd", "programs", fast=True)
    arguments.number("pods", "Pods that are created, updated, listed and deleted", 10_000, TURNS, 100_000, fast=1000)
    arguments.number("rounds", "times that the leader of each store is killed", 3, 1, 100, fast=2)
    arguments.number("idle", "seconds of each idle period", 15, 1, 3600, fast=5)
    args = arguments.parse_all()
    data, programs = Path(args.data).resolve(), Path(args.programs).resolve()
    lines = [
        *machine.describe(args.data), f"- {version(args.vaultdb)}; {version(args.etcd)}; {version(programs / control_plane.API_SERVER)}",
        f"- {certified.NODES} nodes of each store with TLS and client certificates, default settings; {CLIENTS} clients of the API server",
    ]
    certificates = certified.Certificates(data / "certificates", [control_plane.ADDRESS])
    with contextlib.ExitStack() as stack:
        planes = {}
        for port, (kind, binary) in enumerate([(certified.VaultDb, args.vaultdb), (certified.Etcd, args.etcd)], 6443):
            store = stack.enter_context(kind(binary, data / kind.name, certificates))
            planes[kind.name] = stack.enter_context(contextlib.closing(ControlPlane(programs, data / kind.name / "plane", store, port)))
        comparison = Comparison(args, planes)
        comparison.run()
    script.publish(args, [*lines, "", *comparison.results()], comparison.values)


if __name__ == "__main__":
    script.run(main)
