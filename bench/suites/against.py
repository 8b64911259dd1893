"""Compares this build with the build of another commit. Both clusters run all the time and short loads alternate between them,
so that disturbances of the machine affect both."""

import os
from time import sleep

import clusters
import loads
import machine
import script
from tables import errors, latency_ms, median, rate, ratio, table

NODES = 5
KEYS = 10_000
# name: (operation, connections, keys, more flags)
LOADS = {
    "put-1": ("put", 1, KEYS, []),
    "put-64": ("put", 64, KEYS, []),
    "put-256": ("put", 256, KEYS, []),
    "linearizable": ("get", 64, KEYS, ["--consistency", "linearizable"]),
    "stale": ("get", 64, KEYS, ["--consistency", "stale"]),
    "batch": ("batch", 64, KEYS, []),
    "new-keys": ("put", 256, 10**12, []),
    "16KiB": ("put", 64, KEYS, ["--value-size", "16KiB"]),
}
DEFAULT_LOADS = "put-1,put-64,put-256,linearizable,stale"
# For so long, the founder keeps asking the nodes that have joined it whether they belong to another cluster.
SETTLE_SECONDS = 6
# Distance between the ports of the two clusters.
PORT_SHIFT = 100


def measure(args, cluster, load, seed):
    operation, clients, keys, more = LOADS[load]
    flags = ["--keys", str(keys), "--seed", str(seed), *more, *cluster.sign_in()]
    # Without a warm-up the processor time belongs to the counted requests alone.
    time = (args.seconds, 0.0)
    # The same generator loads both clusters.
    return loads.measure(
        cluster, lambda endpoint: loads.vaultdb(args.vaultdb, endpoint, clients, time, operation, flags), time
    )


def run(args, both):
    """(load, name) -> one report for each round. `both`: two pairs of a name and a cluster."""
    reports = {}
    for _, cluster in both:
        loads.prefill(cluster, args.vaultdb, KEYS)
    sleep(SETTLE_SECONDS)
    for load in args.loads:
        for number in range(args.rounds):
            for name, cluster in both if number % 2 == 0 else reversed(both):
                report = measure(args, cluster, load, number + 1)
                reports.setdefault((load, name), []).append(report)
                script.say(f"  {name}, {load}: {report['requests_per_s']:.0f}/s")
    return reports


def rows(args, reports, names):
    for load in args.loads:
        this, other = (reports[(load, name)] for name in names)
        cpu = [f"{median(each, 'server_cpu_us_per_request'):.1f}" for each in (this, other)]
        yield [
            load, str(LOADS[load][1]), rate(this), rate(other), ratio(this, other),
            latency_ms(this), latency_ms(other), *cpu, ratio(other, this, "server_cpu_us_per_request"), errors(this + other),
        ]


def parse(arguments):
    arguments.number("rounds", "rounds of each load on each cluster", 20, 1, 100)
    arguments.number("seconds", "length of each measurement", 1.0, 0.1, 3600)
    arguments.add_argument(
        "--loads", type=script.some_of(list(LOADS)), default=DEFAULT_LOADS, help=f"some of {', '.join(LOADS)} (default %(default)s)"
    )
    return arguments.parse_all()


def compare(args, both):
    """Measures and prints the table."""
    reports = run(args, both)
    this, other = names = [name for name, _ in both]
    head = [
        "load", "connections", f"{this}, /s", f"{other}, /s", "ratio", f"{this} p50 / p99, ms", other, f"{this}, CPU µs", other,
        "ratio", "errors",
    ]
    print("\n".join([
        *machine.describe(args.data),
        f"- twice {NODES} nodes and the load on this machine; {args.rounds} alternating rounds of {args.seconds:g} s;"
        " medians; ratios compare the two runs of a round: median (min–max); CPU time is that of all nodes per request",
        "", *table(head, rows(args, reports, names)),
    ]))


def main():
    arguments = script.Arguments(__doc__, "other")
    arguments.add_argument("--secure", action="store_true", help="with TLS and a token, so that writes have an author")
    args = parse(arguments)
    cluster = clusters.SecureVaultDb if args.secure else clusters.VaultDb
    with cluster(args.vaultdb, NODES, os.path.join(args.data, "this")) as this, \
            cluster(args.other, NODES, os.path.join(args.data, "other"), shift=PORT_SHIFT) as other:
        compare(args, [("this", this), ("other", other)])


if __name__ == "__main__":
    script.run(main)
