"""Measures how long one node takes to save and restore its whole store, beside etcd and a copy of the files.

The nodes of all systems run at the same time, and the rounds alternate between them. Their files are in the page cache.
"""

import argparse
import contextlib
import functools
import os
import shutil
import signal
import time
from collections.abc import Callable
from typing import NamedTuple

import checks
import clusters
import loads
import machine
import script
import systems
import usage
import without_sha
from restores import STEP_SECONDS_MAX, count_keys, destroy, execute, restore
from systems import ETCD, OTHER, THIS
from tables import median, ratio, table
from usage import Report

ETCD_MODE = "VaultDB in etcd mode"
ETCD_MODE_SHIFT = 200
# A first measurement has a tenth of the keys. That shows whether time or memory grows faster than the data.
SMALL_DIVISOR = 10
SAVE = "vaultdb backup save"
SNAPSHOT = "etcdctl snapshot save"

Reports = dict[tuple[str, str], list[Report]]


class Shape(NamedTuple):
    keys: int
    value_bytes: int


SHAPES = {"large": Shape(150_000, 8_000), "small": Shape(1_000_000, 100)}


class EtcdMode(clusters.Etcd):
    """Its snapshots have etcd's format."""

    def command(self, node: int) -> list[str]:
        binary, *flags = super().command(node)
        return [binary, "etcd", *flags]


class Stores:
    """Runs a cluster of one node for each system. All have the same keys."""

    def __init__(self, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.args = args
        self.clusters = {name: systems.cluster(args, name, 1) for name in systems.binaries(args)}
        self.clusters[ETCD_MODE] = EtcdMode(args.vaultdb, 1, os.path.join(args.data, "etcd-mode"), usage.SETTINGS, ETCD_MODE_SHIFT)
        for cluster in self.clusters.values():
            stack.enter_context(cluster)
        self.keys = 0

    def fill(self, keys: int, value_bytes: int) -> None:
        flags = [f"--first={self.keys}", f"--keys={keys - self.keys}", f"--value-size={value_bytes}", "--connections=16", "--pairs=50"]
        for cluster in self.clusters.values():
            loads.run([self.args.etcd_load, "fill", "--scatter", f"--endpoint={cluster.etcd_endpoint(0)}", *flags], STEP_SECONDS_MAX)
            cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        self.keys = keys

    def restart(self, name: str, binary: str, settings: dict[str, str]) -> None:
        cluster = self.clusters[name]
        cluster.nodes[0].kill(signal.SIGTERM, clusters.START_SECONDS_MAX)
        cluster.binary = binary
        cluster.environment |= settings
        cluster.restart(0)
        count_keys(cluster)
        cluster.wait_idle(usage.IDLE_SECONDS_MAX)

    def save(self, name: str, command: str) -> Report:
        cluster = self.clusters[name]
        file = saved_file(cluster)
        with contextlib.suppress(FileNotFoundError):
            os.remove(file)
        if command == SAVE:
            arguments = [cluster.binary, "backup", "save", file, "--endpoints", cluster.endpoint(0)]
        else:
            arguments = [f"{self.args.etcd}ctl", f"--endpoints={cluster.etcd_endpoint(0)}", "snapshot", "save", file]
        return timed(lambda: execute(arguments, cluster.environment)) | {"bytes": os.path.getsize(file)}

    def copy_files(self) -> Report:
        """Measures the least time that a backup by copying the files could take."""
        cluster = self.clusters[THIS]
        copy = os.path.join(cluster.directory, "copy")
        command = ["sh", "-c", 'cp -R "$0" "$1" && sync -f "$1"', os.path.join(cluster.directory, "node0"), copy]
        report = timed(lambda: execute(command, cluster.environment)) | {"bytes": usage.disk_bytes(copy)}
        shutil.rmtree(copy)
        return report

    def restore(self, name: str) -> Report:
        """Restores the last file that was saved."""
        cluster = self.clusters[name]
        destroy(cluster)

        def until_serving() -> float:
            peak_mib = restore(cluster, saved_file(cluster))
            if (found := count_keys(cluster)) != self.keys:
                raise checks.Failed(f"{name} has {found:,} of {self.keys:,} keys after the restore")
            return peak_mib

        report = timed(until_serving)
        cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        return report | {"bytes": os.path.getsize(saved_file(cluster))}

    def saves(self, names: list[str]) -> dict[tuple[str, str], Callable[[], Report]]:
        """The backup comes last, so that its file is the one to restore."""
        cases = [(SNAPSHOT, name) for name in names] + [(SAVE, name) for name in names if name in (THIS, OTHER)]
        return {(command, name): functools.partial(self.save, name, command) for command, name in cases}

    def alternate(self, cases: dict[tuple[str, str], Callable[[], Report]]) -> Reports:
        reports: Reports = {case: [] for case in cases}
        for number in range(self.args.rounds):
            # The last round runs forward, so that the file of the last case remains for the restores.
            is_forward = (self.args.rounds - number) % 2 == 1
            for case in cases if is_forward else reversed(cases):
                report = cases[case]()
                reports[case].append(report)
                script.say(f"  {self.keys:,} keys, {', '.join(case)}: {report['seconds']:.2f} s")
        return reports


def saved_file(cluster: clusters.Cluster) -> str:
    return os.path.join(cluster.directory, "saved")


def timed(run: Callable[[], float]) -> Report:
    """`run` returns the peak memory of its command."""
    # Otherwise a run would wait for what the one before it has left unwritten.
    os.sync()
    began = time.monotonic()
    peak_mib = run()
    return {"seconds": time.monotonic() - began, "peak_mib": peak_mib}


def measure(args: argparse.Namespace, shape: Shape) -> dict[str, Reports]:
    """Returns the reports by the title of their rows."""
    keys = round(shape.keys * args.scale)
    found = {}
    with contextlib.ExitStack() as stack:
        stores = Stores(args, stack)
        names = list(stores.clusters)
        without_other = [name for name in names if name != OTHER]
        stores.fill(keys // SMALL_DIVISOR, shape.value_bytes)
        found["a tenth of the keys"] = stores.alternate(stores.saves(without_other))
        stores.fill(keys, shape.value_bytes)
        found["all keys"] = stores.alternate({("cp and sync", THIS): stores.copy_files} | stores.saves(names))
        # The restores come last, because a restored store has its values in the order of their keys.
        if without_sha.are_present():
            found["without SHA instructions"] = measure_without_sha(stores, without_other)
        restored = [name for name in names if name != ETCD_MODE]
        found["until the node serves"] = stores.alternate({("restore", name): functools.partial(stores.restore, name) for name in restored})
    return found


def measure_without_sha(stores: Stores, names: list[str]) -> Reports:
    binaries = {name: stores.clusters[name].binary for name in names}
    slower = without_sha.copy_of(stores.args.vaultdb, os.path.join(stores.clusters[THIS].directory, "vaultdb"))
    for name in names:
        stores.restart(name, binaries[name] if name == ETCD else slower, without_sha.GO_SETTINGS)
    reports = stores.alternate(stores.saves(names))
    for name in names:
        stores.restart(name, binaries[name], dict.fromkeys(without_sha.GO_SETTINGS, ""))
    return reports


def rows(title: str, reports: Reports) -> list[list[str]]:
    etcd = next((found for (_, name), found in reports.items() if name == ETCD), None)

    def speed(ours: list[Report], theirs: list[Report] | None) -> str:
        return ratio(theirs, ours, "seconds") if theirs and theirs is not ours else ""

    return [
        [
            title, command, name, f"{median(own, 'seconds'):.2f}", speed(own, etcd),
            speed(own, reports.get((command, OTHER))) if name == THIS else "",
            f"{median(own, 'bytes') / 1e6:,.0f}", f"{max(each['peak_mib'] for each in own):.0f}",
        ]
        for (command, name), own in reports.items()
    ]


def main() -> None:
    arguments = systems.arguments(__doc__.split("\n\n")[0])
    arguments.number("rounds", "runs of each command", 5, 1, 100, fast=1)
    arguments.number("scale", "factor for the number of keys", 1.0, 0.001, 100, fast=0.1)
    arguments.add_argument("--shapes", type=script.some_of(list(SHAPES)), default=",".join(SHAPES), help="some of %(default)s")
    args = arguments.parse_all()
    lines = [*machine.describe(args.data), systems.describe(args), f"- medians of {args.rounds} alternating rounds; values are random"]
    head = ["", "command", "node", "s", "speed / etcd", "speed / other", "MB", "peak memory of the command, MiB"]
    flat: dict[tuple[str, ...], list[Report]] = {}
    for name in args.shapes:
        shape = SHAPES[name]
        results = measure(args, shape)
        lines += ["", f"{round(shape.keys * args.scale):,} values of {shape.value_bytes:,} bytes:", ""]
        lines += table(head, [row for title, reports in results.items() for row in rows(title, reports)])
        flat |= {(name, title, *case): found for title, reports in results.items() for case, found in reports.items()}
    script.publish(args, lines, flat)


if __name__ == "__main__":
    script.run(main)
