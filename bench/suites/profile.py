"""Shows where the time of a write goes: processor time by thread, latency by stage, and the cost of larger values."""

import os
import re
import threading
import time
import urllib.request

import checks
import clusters
import loads
import machine
import script
import usage
from tables import table

NODES = 5
CONNECTIONS = [1, 64, 256]
VALUE_SIZES = ["100", "1KiB", "16KiB"]
VALUE_SIZES_CONNECTIONS = 64
WARMUP_SECONDS = 2
STAGES = ["queue", "propose", "fsync", "quorum", "apply", "answer"]
# Prefix of a thread's name -> its row. The first match counts.
THREADS = {
    "actix": "HTTP and actors", "raft": "raft", "log-": "Raft log", "store-": "writes to RocksDB",
    "rocksdb": "RocksDB's flushes and compactions", "": "other",
}


def cpu_us(pid):
    """Processor time used by the threads of each row."""
    used = dict.fromkeys(THREADS.values(), 0)
    for name, seconds in usage.threads(pid).values():
        used[next(row for prefix, row in THREADS.items() if name.startswith(prefix))] += seconds * 1_000_000
    return used


def stage_totals(url):
    """(seconds, writes) of each stage so far."""
    with urllib.request.urlopen(url, timeout=clusters.ASK_SECONDS_MAX) as answer:
        text = answer.read().decode()
    pattern = r'vaultdb_write_stage_duration_seconds_{}{{stage="{}"}} (\S+)'
    return {stage: [float(re.search(pattern.format(part, stage), text)[1]) for part in ("sum", "count")] for stage in STAGES}


def profile(args, connections):
    """(report, CPU µs per write on the leader, the same on a follower, mean µs in each stage)."""
    with clusters.VaultDb(args.vaultdb, NODES, os.path.join(args.data, "nodes")) as cluster:
        leader, reports = cluster.wait_leader(), []

        def load():
            time = (args.seconds, WARMUP_SECONDS)
            reports.append(loads.vaultdb(args.vaultdb, cluster.endpoint(leader), connections, time))

        def counters():
            used = [cpu_us(node.pid) for node in cluster.nodes]
            return time.monotonic(), used, stage_totals(cluster.url(leader, "/metrics"))

        thread = threading.Thread(target=load)
        thread.start()
        time.sleep(WARMUP_SECONDS)
        begin, cpu_before, stages_before = counters()
        time.sleep(max(args.seconds - 1, 1))
        end, cpu_after, stages_after = counters()
        thread.join()
    if not reports:
        raise checks.Failed("the load failed")
    writes = reports[0]["requests_per_s"] * (end - begin)
    cpu = [{row: (after[row] - before[row]) / writes for row in after} for before, after in zip(cpu_before, cpu_after)]
    on_leader = cpu.pop(leader)
    on_follower = {row: sum(each[row] for each in cpu) / len(cpu) for row in on_leader}
    stages = {}
    for stage in STAGES:
        seconds, count = (after - before for before, after in zip(stages_before[stage], stages_after[stage]))
        stages[stage] = 1_000_000 * seconds / max(count, 1)
    return reports[0], on_leader, on_follower, stages


def value_size_row(args, size):
    with clusters.VaultDb(args.vaultdb, NODES, os.path.join(args.data, "nodes")) as cluster:
        endpoint, time = cluster.endpoint(cluster.wait_leader()), (args.seconds, WARMUP_SECONDS)
        flags = ["--value-size", size, "--keys", "10000"]
        report = loads.vaultdb(args.vaultdb, endpoint, VALUE_SIZES_CONNECTIONS, time, flags=flags)
    rate = report["requests_per_s"]
    latencies = (f"{report[f'latency_us_{quantile}'] / 1000:.2f}" for quantile in ("p50", "p99"))
    return [size, f"{rate:.0f}", f"{rate * report['value_bytes'] / 2**20:.1f}", *latencies]


def main():
    arguments = script.Arguments(__doc__)
    arguments.number("seconds", "length of each measurement", 6, 2, 600)
    args = arguments.parse_all()
    print("\n".join(machine.describe(args.data)))
    print(f"- {NODES} nodes and the load on this machine, values of 100 bytes, {args.seconds} s each\n", flush=True)
    reports, leaders, followers, stages = zip(*(profile(args, connections) for connections in CONNECTIONS))

    def row(name, values, digits=1):
        return [name, *(f"{value:.{digits}f}" for value in values)]

    head = [str(connections) for connections in CONNECTIONS]
    rows = [
        row(f"{role}: {name}", [each[name] for each in found])
        for role, found in (("leader", leaders), ("each follower", followers)) for name in THREADS.values()
    ]
    rows.append(row("load generator", [report["client_cpu_us_per_request"] for report in reports]))
    rows.append(row("*writes/s*", [report["requests_per_s"] for report in reports], 0))
    print("CPU time per write in µs, by number of connections:\n", *table(["thread", *head], rows), sep="\n")
    rows = [row(stage, [each[stage] for each in stages], 0) for stage in STAGES]
    print("\nMean time in each stage on the leader in µs:\n", *table(["stage", *head], rows), sep="\n")
    rows = [value_size_row(args, size) for size in VALUE_SIZES]
    print(f"\nBy value size, {VALUE_SIZES_CONNECTIONS} connections:\n")
    print("\n".join(table(["value", "writes/s", "MiB/s", "p50 ms", "p99 ms"], rows)))


if __name__ == "__main__":
    script.run(main)
