"""Counts what operations cost five nodes, and fails if a count exceeds its budget in cost_budgets.json.

With --sim, the nodes run in the simulator and under callgrind, so the counts repeat on a busy machine. With --vaultdb, real processes
show what the kernel counts for a lone write. That depends on timing, and needs an idle machine.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import checks
import clusters
import loads
import script
from skips import report_skip
from tables import table

# For one operation, by its name and the name of the count.
Costs = dict[str, dict[str, float]]

BUDGETS = Path(__file__).with_name("cost_budgets.json")
# Any change of the code also changes which simulated thread runs first, as another seed does. These are above the spread of seeds.
TOLERANCE = 0.02
WIDER_TOLERANCES = {"event": 0.05, "Kubernetes write": 0.05, "idle second": 0.05, "lone write, real processes": 0.15}
SIMULATION_SECONDS_MAX = 900
NODES = 5
LOAD_SECONDS = 5.0
# A node starts more threads on more processors. The budgets of real processes are for this many.
PROCESSORS = 2
# Unlike strace, this hardly slows the nodes down, which would change what they do.
PERF = ["perf", "stat", "-x", ",", "-e", "raw_syscalls:sys_enter"]
PERF_NEEDS = "counting system calls needs perf, root and tracefs"


def simulate(sim: str, seed: int, data: Path) -> Costs:
    """Leaves a profile of each operation in `data`, for callgrind_annotate."""
    callgrind = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--collect-atstart=no"]
    command = [*callgrind, f"--callgrind-out-file={data}/callgrind.out", sim, "cost", "--seed", str(seed), str(data / "nodes")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SIMULATION_SECONDS_MAX, check=False)
    shutil.rmtree(data / "nodes", ignore_errors=True)
    if done.returncode != 0:
        raise checks.Failed(f"the simulation failed:\n{done.stdout}{done.stderr}")
    instructions = dict(map(read_profile, data.glob("callgrind.out.*")))
    costs: Costs = {}
    for line in done.stdout.splitlines():
        operation, name, total, count = line.split(",")
        costs.setdefault(operation, {"instructions": instructions[operation] / int(count)})[name] = int(total) / int(count)
    return costs


def read_profile(path: Path) -> tuple[str, int]:
    """Returns the operation and its instructions."""
    text = path.read_text(errors="replace")
    return re.findall(r"^desc: Trigger: Client Request: (.*)", text, re.M)[0], int(re.findall(r"^totals: (\d+)", text, re.M)[0])


def run_processes(binary: str, data: Path) -> Costs:
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:PROCESSORS])
    with clusters.VaultDb(binary, NODES, str(data / "nodes")) as cluster:
        endpoint = cluster.endpoint(cluster.wait_leader())
        pids = [node.pid for node in cluster.nodes]

        def write() -> int:
            return int(loads.vaultdb(binary, endpoint, 1, (LOAD_SECONDS, 0), flags=["--keys", "1000"])["successes"])

        write()
        before = thread_switches(pids)
        writes = write()
        counts = {"thread switches": (thread_switches(pids) - before) / writes}
        if can_count_system_calls():
            counts["system calls"] = system_calls_per_write(pids, write)
        else:
            report_skip("system calls of real processes", PERF_NEEDS)
    return {"lone write, real processes": counts}


def can_count_system_calls() -> bool:
    if not shutil.which("perf"):
        return False
    return subprocess.run([*PERF, "true"], capture_output=True, timeout=clusters.STOP_SECONDS_MAX, check=False).returncode == 0


def system_calls_per_write(pids: list[int], write: Callable[[], int]) -> float:
    with subprocess.Popen([*PERF, "-p", ",".join(map(str, pids))], stderr=subprocess.PIPE, text=True) as perf:
        try:
            writes = write()
        finally:
            perf.send_signal(signal.SIGINT)
        report = perf.communicate(timeout=clusters.STOP_SECONDS_MAX)[1]
    calls = re.search(r"^(\d+),", report, re.M)
    if not calls:
        raise checks.Failed(f"perf has counted no system calls:\n{report}")
    return int(calls[1]) / writes


def thread_switches(pids: list[int]) -> int:
    """How often threads have gone to sleep. How often they were preempted depends on the number of processors."""
    statuses = (path.read_text() for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(int(re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", status, re.M)[0]) for status in statuses)


def compare(costs: Costs, budgets: Costs) -> tuple[list[list[str]], bool]:
    """Returns the rows of a table, and whether all counts are within their budgets."""
    rows, are_within = [], costs != {}
    for operation, counts in costs.items():
        for name, count in counts.items():
            budget = budgets.get(operation, {}).get(name, 0.0)
            # No instructions at all mean that callgrind has counted nothing.
            is_counted = count > 0 or name != "instructions"
            is_within = is_counted and rounded(count) <= budget * (1 + WIDER_TOLERANCES.get(operation, TOLERANCE))
            are_within &= is_within
            change = f"{count / budget - 1:+.1%}" if budget else ""
            rows.append([operation, name, f"{rounded(count):,.10g}", f"{budget:,.10g}", change, "" if is_within else "over budget"])
    return rows, are_within


def rounded(count: float) -> float:
    return float(f"{count:.4g}")


def main() -> None:
    arguments = argparse.ArgumentParser(prog="scripts/bench.sh cost", description=__doc__)
    arguments.add_argument("--data", required=True, type=Path, help=argparse.SUPPRESS)
    arguments.add_argument("--sim", required=True, help=argparse.SUPPRESS)
    arguments.add_argument("--vaultdb", metavar="BINARY", help="measure real processes of this optimized build instead")
    arguments.add_argument("--seed", type=int, default=1, help="of the simulation")
    arguments.add_argument("--write", action="store_true", help="make these counts the budgets")
    args = arguments.parse_args()
    if args.write and args.vaultdb and not can_count_system_calls():
        arguments.error(f"--write would drop a budget: {PERF_NEEDS}")
    shutil.rmtree(args.data, ignore_errors=True)
    args.data.mkdir(parents=True)
    costs = run_processes(args.vaultdb, args.data) if args.vaultdb else simulate(args.sim, args.seed, args.data)
    budgets: Costs = json.loads(BUDGETS.read_text())
    rows, are_within = compare(costs, budgets)
    print("\n".join(table(["operation", "count", "for one", "budget", "change", ""], rows)))
    if args.write:
        budgets |= {operation: {name: rounded(count) for name, count in counts.items()} for operation, counts in costs.items()}
        BUDGETS.write_text(json.dumps(budgets, indent=2) + "\n")
    elif not are_within:
        sys.exit("cost: over budget. If the work is needed, run `make bench NAME=cost ARGS=--write`, and give the reason in the commit")


if __name__ == "__main__":
    script.run(main)
