"""Damages each kind of file in each way, on a leader, a follower and a majority, while they run and while they are stopped."""

import argparse
import collections
import itertools
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import damage

HERE = Path(__file__).parent
CELL_SECONDS_MAX = 600
CELLS = list(map(",".join, itertools.product(damage.FILES, damage.WAYS, ("leader", "follower", "majority"), ("running", "stopped"))))


def run(args, cell):
    """All processes of the cell end with its namespaces. The logs of its nodes stay if it fails."""
    isolated = ["scripts/own-network.sh", "unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
    command = [*isolated, sys.executable, "-B", HERE / "cell.py", args.binary, args.folder, cell]
    done = subprocess.run(command, capture_output=True, text=True, timeout=CELL_SECONDS_MAX, check=False)
    if done.returncode != 0:
        print(f"{cell}: FAILED, see {args.folder / cell}\n{done.stderr[-1500:]}", flush=True)
        return "failed", 0.0
    outcome, seconds = done.stdout.split()[-2:]
    print(f"{cell}: {outcome} after {float(seconds):.1f} s", flush=True)
    shutil.rmtree(args.folder / cell)
    return outcome, float(seconds)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--folder", type=Path, required=True)
    parser.add_argument("--only", default="", metavar="REGEX", help="cells such as table,eio,majority,running")
    parser.add_argument("--jobs", type=int, default=4)
    args = parser.parse_args()
    cells = [cell for cell in CELLS if re.search(args.only, cell)] or parser.error("no cell matches")
    shutil.rmtree(args.folder, ignore_errors=True)
    args.folder.mkdir(parents=True)
    subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", args.folder / "unreadable.so", HERE / "unreadable.c"], check=True)
    if run(args, "template")[0] == "failed":
        return 1
    seconds = collections.defaultdict(list)
    with ThreadPoolExecutor(args.jobs) as pool:
        for outcome, took in pool.map(lambda cell: run(args, cell), cells):
            seconds[outcome].append(took)
    shutil.rmtree(args.folder / "data")
    for outcome, times in sorted(seconds.items()):
        print(f"{len(times)} {outcome}, after at most {max(times):.0f} s")
    return int("failed" in seconds)


if __name__ == "__main__":
    sys.exit(main())
