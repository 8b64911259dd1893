"""Runs sequences of faults and remedies side by side, each in namespaces of its own. docs/internals/testing.md says what they check."""

import argparse
import collections
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).parent
SEQUENCE_SECONDS_MAX = 600
ISOLATED = ["scripts/own-network.sh", "unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]


def run(args: argparse.Namespace, seed: int) -> str:
    """Returns the outcome. All processes of the sequence end with its namespaces, and its logs stay if it fails."""
    folder, began = args.folder / str(seed), time.monotonic()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    command = [*ISOLATED, sys.executable, "-B", HERE / "sequence.py", args.binary, args.folder / "hung_disk.so", folder, str(seed)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=SEQUENCE_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired:
        print(f"FAIL  seed {seed}: no end within {SEQUENCE_SECONDS_MAX} s; see {folder}", flush=True)
        return "failed"
    if done.returncode != 0:
        print(f"FAIL  seed {seed}: {done.stdout}{done.stderr}--- the whole logs are in {folder}", flush=True)
        return "failed"
    outcome = done.stdout.strip()
    print(f"ok    seed {seed}: {outcome}, {time.monotonic() - began:.0f} s", flush=True)
    if not args.keep:
        shutil.rmtree(folder)
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--folder", type=Path, required=True)
    parser.add_argument("--sequences", type=int, default=4, metavar="N")
    parser.add_argument("--seed", type=int, default=1, metavar="S", help="that of the first sequence; the others count up")
    parser.add_argument("--jobs", type=int, default=4, metavar="J")
    parser.add_argument("--keep", action="store_true", help="also keep the steps and logs of sequences that pass")
    args = parser.parse_args()
    args.folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", args.folder / "hung_disk.so", HERE / "hung_disk.c"], check=True)

    seeds = range(args.seed, args.seed + args.sequences)
    with ThreadPoolExecutor(args.jobs) as pool:
        outcomes = dict(zip(seeds, pool.map(lambda seed: run(args, seed), seeds), strict=True))
    for outcome, count in collections.Counter(outcomes.values()).most_common():
        print(f"{count} {outcome}")
    failed = [str(seed) for seed in seeds if outcomes[seed] == "failed"]
    if failed:
        print(f"failed seeds: {' '.join(failed)}; to repeat one: tests/operator/run.sh --sequences 1 --seed {failed[0]}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
