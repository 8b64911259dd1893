"""Compares the cost of a random read among many keys with that among a tenth of them, on one node each with default settings."""

import os

import checks
import clusters
import loads
import machine
import script
import usage
from tables import median, rate, ratio, table

CLIENTS = 64
VALUE_BYTES = 500
PORT_SHIFT = 100
# The warm-up reads until nearly every block is cached. A fixed time would leave a part of them cold on a slow machine.
WARMUP_READS_PER_KEY = 0.75
WARMUP_ROUND_SECONDS = 10.0
WARMUP_ROUNDS_MAX = 100


def main() -> None:
    arguments = script.Arguments(__doc__)
    arguments.number("keys", "keys of the larger store", 2_000_000, 1_000, 100_000_000)
    arguments.number("rounds", "rounds on each store", 5, 1, 100)
    arguments.number("seconds", "length of a round", 2.0, 0.1, 3600)
    args = arguments.parse_all()

    def node(keys: int, shift: int) -> clusters.VaultDb:
        return clusters.VaultDb(args.vaultdb, 1, os.path.join(args.data, str(keys)), usage.SETTINGS, shift)

    def read(cluster: clusters.VaultDb, keys: int, seconds: float, *more: str) -> usage.Report:
        time, flags = (seconds, 0.0), ["--keys", str(keys), "--value-size", str(VALUE_BYTES), *more]
        report: usage.Report = loads.measure(cluster, lambda at: loads.vaultdb(args.vaultdb, at, CLIENTS, time, "get", flags), time)
        return report

    def warm_up(cluster: clusters.VaultDb, keys: int) -> None:
        read(cluster, keys, 1.0, "--prefill")
        # A compaction would replace the cached blocks.
        cluster.wait_idle(usage.IDLE_SECONDS_MAX)
        reads = 0
        for number in range(WARMUP_ROUNDS_MAX):
            # The seeds differ from those of the measured rounds.
            reads += read(cluster, keys, WARMUP_ROUND_SECONDS, "--seed", str(args.rounds + 2 + number))["successes"]
            if reads >= WARMUP_READS_PER_KEY * keys:
                return
        raise checks.Failed(f"the warm-up has reached only {reads:,} reads among {keys:,} keys")

    with node(args.keys // 10, 0) as small, node(args.keys, PORT_SHIFT) as large:
        stores = {args.keys // 10: small, args.keys: large}
        for keys, cluster in stores.items():
            warm_up(cluster, keys)
        reports: dict[int, list[usage.Report]] = {keys: [] for keys in stores}
        for number in range(args.rounds):
            for keys, cluster in stores.items():
                reports[keys].append(read(cluster, keys, args.seconds, "--seed", str(number + 2)))
        cpu = "server_cpu_us_per_request"
        rows = [
            [f"{keys:,}", rate(found), f"{median(found, cpu):.1f}", ratio(reports[min(stores)], found, cpu),
             f"{stores[keys].memory_mib()[0][0]:.0f}"]
            for keys, found in reports.items()
        ]
    print("\n".join([*machine.describe(args.data), "", *table(["keys", "reads/s", "CPU µs", "ratio", "memory, MiB"], rows)]))


if __name__ == "__main__":
    script.run(main)
