"""Measures the memory of five nodes under sustained load. Exit code 1 if a node exceeded the limit."""

import os
import subprocess
import tempfile
import time

import checks
import clusters
import machine
import script
from tables import table

NODES = 5
# Per node, with the default cache size.
RESIDENT_MIB_MAX = 300
# The slope ignores this share of the time at the start, while caches and memtables fill.
SETTLE_SHARE = 0.5
SLACK_SECONDS = 60


def slope_mib_per_minute(samples):
    """Least squares over (seconds, MiB)."""
    count = len(samples)
    if count < 2:
        return 0.0
    mean_t = sum(t for t, _ in samples) / count
    mean_m = sum(m for _, m in samples) / count
    spread = sum((t - mean_t) ** 2 for t, _ in samples)
    return 60 * sum((t - mean_t) * (m - mean_m) for t, m in samples) / spread if spread else 0.0


def sample(cluster, load, seconds, interval):
    """A list of (seconds since the start, resident MiB) for each node, until the load ends."""
    samples = [[] for _ in range(cluster.size)]
    begin = due = time.monotonic()
    while load.poll() is None:
        now = time.monotonic()
        if now - begin > seconds + SLACK_SECONDS:
            raise checks.Failed(f"the load did not end within {seconds + SLACK_SECONDS} s")
        if now >= due:
            due += interval
            resident = [mib for mib, _ in cluster.memory_mib()]
            for node, mib in enumerate(resident):
                samples[node].append((now - begin, mib))
            script.say(f"  {now - begin:4.0f} s: {' '.join(f'{mib:.0f}' for mib in resident)} MiB")
        time.sleep(min(1.0, interval))
    return samples


def soak(args):
    with clusters.VaultDb(args.vaultdb, NODES, os.path.join(args.data, "nodes")) as cluster:
        leader = cluster.wait_leader()
        command = [
            args.vaultdb, "bench", "put", "--endpoints", cluster.endpoint(leader), "--connections", str(args.connections),
            "--duration", f"{args.seconds}s", "--warmup", "0s", "--keys", str(args.keys),
        ]
        with tempfile.TemporaryFile("w+") as out:
            load = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out)
            try:
                samples = sample(cluster, load, args.seconds, args.interval)
            finally:
                if load.poll() is None:
                    load.kill()
                    load.wait()
            out.seek(0)
            result = out.read()
        if load.returncode != 0:
            raise checks.Failed(f"the load exited with code {load.returncode}\n{result}")
        peaks = [peak for _, peak in cluster.memory_mib()]
    return leader, samples, peaks, result


def main():
    arguments = script.Arguments(__doc__)
    arguments.number("seconds", "length of the load", 600, 1, 86_400)
    arguments.number("interval", "seconds between two samples", 10.0, 0.1, 3600)
    arguments.number("connections", "clients, all connected to the leader", 256, 1, 10_000)
    arguments.number("keys", "distinct keys", 100_000, 1, 100_000_000)
    args = arguments.parse_all()
    print("\n".join(machine.describe(args.data)))
    leader, samples, peaks, result = soak(args)
    print(f"- {NODES} nodes, {args.connections} connections to the leader for {args.seconds} s, {args.keys:,} keys\n\n{result}")
    rows = []
    for node, found in enumerate(samples):
        resident = [mib for _, mib in found]
        settled = [each for each in found if each[0] >= SETTLE_SHARE * args.seconds]
        rows.append([
            f"node{node}{' (leader)' if node == leader else ''}", f"{resident[0]:.0f}", f"{resident[-1]:.0f}",
            f"{max(resident):.0f}", f"{peaks[node]:.0f}", f"{slope_mib_per_minute(settled):+.2f}",
        ])
    print("\n".join(table(["node", "first MiB", "last MiB", "max MiB", "peak MiB", "slope MiB/min"], rows)))
    print(f"\nThe slope ignores the first {SETTLE_SHARE:.0%} of the time. Peak is the kernel's VmHWM.")
    met = max(peaks) <= RESIDENT_MIB_MAX
    print(f"Limit of {RESIDENT_MIB_MAX} MiB per node: {'met' if met else 'EXCEEDED'} ({max(peaks):.0f} MiB).")
    return 0 if met else 1


if __name__ == "__main__":
    script.run(main)
