"""Measures the cost of TLS and access tokens: throughput and failover of a secure cluster compared with a plain one."""

import os
import statistics

import against
import clusters
import recovery
import script
from tables import table


class SecureVaultDb(clusters.SecureVaultDb, recovery.VaultDb):
    def request(self, key):
        return *super().request(key), {"Authorization": f"Bearer {self.token}"}


def compare_failover(args, both):
    measured = recovery.Recovery(args)
    for _ in range(args.rounds):
        for name, cluster in both:
            measured.kill_leader(name, cluster)
    rows = [
        [name, *(f"{figure(seconds) * 1000:.0f}" for figure in (statistics.median, min, max))]
        for (name, _), seconds in measured.times.items()
    ]
    print("\n".join(["", *table(["from killing the leader to the next write", "median, ms", "min", "max"], rows)]))


def main():
    args = against.parse(script.Arguments(__doc__))
    with SecureVaultDb(args.vaultdb, against.NODES, os.path.join(args.data, "secure")) as secure, \
            recovery.VaultDb(args.vaultdb, against.NODES, os.path.join(args.data, "plain"), shift=against.PORT_SHIFT) as plain:
        both = [("secure", secure), ("plain", plain)]
        against.compare(args, both)
        compare_failover(args, both)


if __name__ == "__main__":
    script.run(main)
