"""Measures the continuous backup to a directory: what it costs writes, what is lost with all nodes, and a restore compared with
that of etcd."""

import argparse
import contextlib
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterator

import against
import checks
import clusters
import loads
import machine
import recovery
import script
import usage
from restores import STEP_SECONDS_MAX, count_keys, destroy, execute, restore
from tables import errors, latency_ms, median, rate, ratio, spread, table, version

NODES = 3
LOAD = "put-64"
VALUE_BYTES = 1024
# The nodes are killed at a random moment of the load's second interval between uploads.
KILL_SECONDS = (10.0, 20.0)
# With the default of 10 s, a short run would end before most of its changes are uploaded.
SHORT_INTERVAL = "1s"
# A first restore has this share of the keys. That shows whether its memory grows with the data.
SMALL_SHARE = 0.25

Reports = dict[str, list[usage.Report]]


@contextlib.contextmanager
def backed_up(args: argparse.Namespace, nodes: int, changes_interval: str = "10s") -> Iterator[clusters.VaultDbAsEtcd]:
    """Yields a running cluster that backs itself up to a new archive."""
    shutil.rmtree(args.archive, ignore_errors=True)
    settings = usage.SETTINGS | {"VAULTDB_BACKUP_TO": args.archive, "VAULTDB_BACKUP_CHANGES_INTERVAL": changes_interval}
    try:
        with clusters.VaultDbAsEtcd(args.vaultdb, nodes, os.path.join(args.data, "backed-up"), settings) as cluster:
            yield cluster
    finally:
        shutil.rmtree(args.archive, ignore_errors=True)


def wait_archived(cluster: clusters.VaultDb) -> None:
    leader = cluster.wait_leader()

    def archived() -> bool:
        status = cluster.status(leader)
        return bool(status and status["backup"]["revision"] == status["store"]["revision"])

    checks.wait_until("the archive has all writes", STEP_SECONDS_MAX, archived)


def write_cost(args: argparse.Namespace) -> list[str]:
    reports: Reports = {"with": [], "without": []}
    plain = clusters.VaultDb(args.vaultdb, NODES, os.path.join(args.data, "plain"), usage.SETTINGS, against.PORT_SHIFT)
    with backed_up(args, NODES, SHORT_INTERVAL) as cluster, plain:
        both = [("with", cluster), ("without", plain)]
        for number in range(args.rounds):
            for name, each in both if number % 2 == 0 else reversed(both):
                reports[name].append(against.measure(args, each, LOAD, number + 1))
                script.say(f"  {name} the backup: {reports[name][-1]['requests_per_s']:.0f}/s")
                wait_archived(cluster)
    rows = [
        [name, rate(each), ratio(each, reports["without"]), latency_ms(each), errors(each)] for name, each in reports.items()
    ]
    lines: list[str] = table(["backup", "writes/s", "ratio", "p50 / p99, ms", "errors"], rows)
    return lines


class Clock(recovery.VaultDb):
    """Lets a `recovery.Writer` write the time to one key of a running cluster."""

    def request(self, _: str) -> tuple[str, str, str]:
        return "PUT", "/v1/kv/clock", str(time.monotonic())


def seconds_lost(args: argparse.Namespace) -> float:
    """Kills all nodes under full load. Returns the time from the sending of the last restored write to the last acknowledgement."""
    with backed_up(args, NODES) as cluster:
        operation, clients, keys, _ = against.LOADS[LOAD]
        leader = cluster.wait_leader()
        command = [args.vaultdb, "bench", operation, "--endpoints", cluster.endpoint(leader), "--connections", str(clients)]
        command += ["--keys", str(keys), "--duration", f"{STEP_SECONDS_MAX}s"]
        with recovery.Writer(Clock(args.vaultdb, NODES, cluster.directory), [leader]) as writer:
            writer.first_after(0.0)
            first = cluster.status(leader)["store"]["revision"]
            checks.wait_until("an upload", STEP_SECONDS_MAX, lambda: (cluster.status(leader)["backup"]["revision"] or 0) >= first)
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
                try:
                    time.sleep(random.uniform(*KILL_SECONDS))
                    destroy(cluster)
                finally:
                    load.kill()
        restore(cluster, args.archive)
        count_keys(cluster)
        last_restored = float(clusters.ask(cluster.url(0, "/key/clock"))["clock"])
        _, last_acknowledged = writer.acknowledged[-1]
        lost: float = last_acknowledged - last_restored
    script.say(f"  all nodes killed: {lost:.1f} s lost")
    return lost


def restore_times(args: argparse.Namespace, keys: int) -> list[str]:
    """The archive is that of a cluster that had its backup from the start: full backups, and the changes since the last one."""
    reports: Reports = {}
    with backed_up(args, 1) as ours, clusters.Etcd(args.etcd, 1, os.path.join(args.data, "etcd"), usage.SETTINGS) as etcd:
        both = [ours, etcd]
        for cluster in both:
            flags = [f"--endpoint={cluster.etcd_endpoint(0)}", f"--keys={keys}", f"--value-size={VALUE_BYTES}"]
            loads.run([args.etcd_load, "fill", *flags, "--connections=16", "--scatter"], STEP_SECONDS_MAX)
        wait_archived(ours)
        snapshot = os.path.join(etcd.directory, "snapshot")
        execute([f"{args.etcd}ctl", f"--endpoints={etcd.endpoint(0)}", "snapshot", "save", snapshot], etcd.environment)
        # Otherwise each restored node would add to the archive that the next round reads.
        del ours.environment["VAULTDB_BACKUP_TO"]
        for number in range(args.restores):
            for cluster in both if number % 2 == 0 else reversed(both):
                destroy(cluster)
                os.sync()
                began = time.monotonic()
                peak_mib = restore(cluster, snapshot if cluster is etcd else args.archive)
                if (found := count_keys(cluster)) != keys:
                    raise checks.Failed(f"{cluster.name} has {found:,} of {keys:,} keys after the restore")
                reports.setdefault(cluster.name, []).append({"seconds": time.monotonic() - began, "peak_mib": peak_mib})
                script.say(f"  {cluster.name}, {keys:,} keys: {reports[cluster.name][-1]['seconds']:.2f} s")
                # The restored node must not disturb the restore of the other system.
                cluster.kill(0)
    pair = [reports[cluster.name] for cluster in both]
    return [
        f"{keys:,}", *(f"{median(each, 'seconds'):.2f}" for each in pair), ratio(pair[1], pair[0], "seconds"),
        *(f"{max(report['peak_mib'] for report in each):.0f}" for each in pair),
    ]


def main() -> None:
    arguments = script.Arguments(__doc__, "etcd", "etcd-load")
    arguments.number("rounds", "runs of the write load with the backup, and without", 10, 1, 100)
    arguments.number("seconds", "length of each run", 5.0, 0.1, 3600)
    arguments.number("kills", "how often all nodes are killed", 3, 1, 100)
    arguments.number("restores", "restores of each system at each size", 3, 1, 100)
    arguments.number("keys", f"keys of {VALUE_BYTES:,} bytes in the larger restore", 400_000, 100, 100_000_000)
    args = arguments.parse_all()
    args.archive = os.path.join(args.data, "archive")
    cost = write_cost(args)
    lost = [seconds_lost(args) for _ in range(args.kills)]
    restores = [restore_times(args, keys) for keys in (round(args.keys * SMALL_SHARE), args.keys)]
    head = ["keys", "VaultDB, s", "etcd, s", "ratio", "peak memory of vaultdb restore, MiB", "of etcdutl"]
    print("\n".join([
        *machine.describe(args.data),
        f"- {version(args.vaultdb)}; {version(args.etcd)}; the archive is a directory on the nodes' disk, without encryption",
        f"- writes: {NODES} nodes, {against.LOADS[LOAD][1]} connections, {args.rounds} alternating rounds of {args.seconds:g} s;"
        f" an upload every {SHORT_INTERVAL}",
        f"- restores: one node, values of {VALUE_BYTES:,} bytes, until it returns a count of all keys; {args.restores} alternating rounds",
        "- medians; ratios compare the two runs of a round: median (min–max)",
        "", *cost,
        "", f"Seconds of writes lost when all nodes are killed under this load, in {args.kills} runs: {spread(lost)}",
        "", *table(head, restores),
    ]))


if __name__ == "__main__":
    script.run(main)
