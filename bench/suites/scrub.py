"""Measures what a scrub on the leader costs its writes. Scrubs and pauses alternate in one cluster, and each short round of writes counts
for the one in which it has run."""

import re
from typing import Any

import checks
import clusters
import loads
import machine
import script
from endpoint import Endpoint
from tables import latency_ms, rate, table

NODES = 3
CLIENTS = 64
ROUND_SECONDS = 1.0
# At the default rate, a scrub of these data takes about as long as the pause.
DATA = ("--keys", "4000", "--value-size", "16KiB")
PAUSE = "10s"


class OneScrubs(clusters.VaultDb):
    """The nodes of a real cluster do not scrub at the same time either."""

    def variables(self, node: int) -> dict[str, str]:
        return {"VAULTDB_SCRUB_INTERVAL_MS": PAUSE if node == 0 else "0"}

    def scrubbed_bytes(self) -> int:
        _, metrics = Endpoint("127.0.0.1", self.client_port, clusters.ASK_SECONDS_MAX).request("GET", "/metrics")
        return int(re.findall(rb"^vaultdb_integrity_scrubbed_bytes_total (\d+)", metrics, re.M)[0])


def main() -> None:
    arguments = script.Arguments(__doc__)
    arguments.number("rounds", "rounds of one second", 90, 30, 3600)
    args = arguments.parse_all()
    reports: dict[bool, list[Any]] = {False: [], True: []}
    with OneScrubs(args.vaultdb, NODES, args.data) as cluster:
        loads.vaultdb(args.vaultdb, cluster.endpoint(0), CLIENTS, (5.0, 0.0), "put", DATA)
        for _ in range(args.rounds):
            before = cluster.scrubbed_bytes()
            report = loads.vaultdb(args.vaultdb, cluster.endpoint(0), CLIENTS, (ROUND_SECONDS, 0.0), "put", ("--keys", "100"))
            reports[cluster.scrubbed_bytes() > before].append(report)
        if cluster.leader() != 0:
            raise checks.Failed("the node that scrubs no longer leads")
        described = machine.describe(args.data)
    rows = [["scrubs" if scrubs else "pauses", str(len(found)), rate(found), latency_ms(found)] for scrubs, found in reports.items()]
    print("\n".join([*described, "", *table(["the leader", "rounds", "writes/s", "p50 / p99, ms"], rows)]))


if __name__ == "__main__":
    script.run(main)
