"""Compares increments of one key with puts of one key, in alternating rounds on one cluster."""

import clusters
import loads
import machine
import script
from tables import errors, rate, ratio, table
from usage import Report

NODES = 5
CLIENTS = 64


def measure(cluster: clusters.VaultDb, operation: str, seconds: float) -> Report:
    time = (seconds, 0.0)
    report: Report = loads.measure(
        cluster, lambda leader: loads.vaultdb(cluster.binary, leader, CLIENTS, time, operation, ("--keys", "1")), time
    )
    return report


def main() -> None:
    arguments = script.Arguments(__doc__)
    arguments.number("rounds", "rounds of each load", 10, 1, 100)
    arguments.number("seconds", "length of a round", 2.0, 0.1, 3600)
    args = arguments.parse_all()
    reports: dict[str, list[Report]] = {"incr": [], "put": []}
    with clusters.VaultDb(args.vaultdb, NODES, args.data) as cluster:
        for number in range(args.rounds):
            for operation in reports if number % 2 == 0 else reversed(reports):
                reports[operation].append(measure(cluster, operation, args.seconds))
        increments, puts = reports.values()
        row = [rate(increments), rate(puts), ratio(increments, puts), errors(increments + puts)]
        print("\n".join([*machine.describe(args.data), "", *table(["increments/s", "puts/s", "ratio (min–max)", "errors"], [row])]))


if __name__ == "__main__":
    script.run(main)
