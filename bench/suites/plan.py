"""Measures the plan of an import with ten changes, for a directory of YAML files at two sizes."""

import json
import os
import statistics
import subprocess
import time
from pathlib import Path

import checks
import clusters
import machine
import script
from tables import table

SIZES = (100_000, 1_000_000)
KEYS_PER_FILE = 1_000
CHANGES = 10
VALUE_BYTES = 100


def write_files(directory: Path, keys: int, changes: int) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for file in range(keys // KEYS_PER_FILE):
        lines = [f"setting{number}: v{file * KEYS_PER_FILE + number:0{VALUE_BYTES - 1}}\n" for number in range(KEYS_PER_FILE)]
        if file < changes:
            lines[0] = "setting0: changed\n"
        (directory / f"service{file}.yaml").write_text("".join(lines))


def run_import(node: clusters.Cluster, directory: Path, changed: int, *flags: str) -> tuple[float, float]:
    """Returns the seconds and the peak MiB of the command."""
    words = [node.binary, "import", str(directory), "--flatten", "--add-prefix", f"{directory.name}/", "--prune", "--output", "json"]
    began = time.monotonic()
    with subprocess.Popen([*words, "--endpoints", node.endpoint(0), *flags], stdout=subprocess.PIPE) as process:
        printed = process.stdout.read() if process.stdout else b""
        _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - began
    report = json.loads(printed) if status == 0 else {}
    if report.get("changed", report.get("imported")) != changed:
        raise checks.Failed(f"the import has ended with status {status}: {printed[:200]!r}")
    return seconds, usage.ru_maxrss / 1024


def main() -> None:
    arguments = script.Arguments(__doc__)
    arguments.number("rounds", "plans at each size", 5, 1, 100)
    args = arguments.parse_all()
    with clusters.VaultDb(args.vaultdb, 1, f"{args.data}/node", {"VAULTDB_SCRUB_INTERVAL_MS": "0"}) as node:
        directories = [Path(args.data, f"keys-{keys}") for keys in SIZES]
        for directory, keys in zip(directories, SIZES, strict=True):
            write_files(directory, keys, 0)
            run_import(node, directory, keys)
            write_files(directory, keys, CHANGES)
        node.wait_idle()
        rounds = [[run_import(node, directory, CHANGES, "--dry-run") for directory in directories] for _ in range(args.rounds)]
        plans = list(zip(*rounds, strict=True))
        rows = [
            ["plan, s", *(f"{statistics.median(seconds for seconds, _ in runs):.2f}" for runs in plans)],
            ["peak memory of the command, MiB", *(f"{max(mib for _, mib in runs):.0f}" for runs in plans)],
            ["apply, s", *(f"{run_import(node, directory, CHANGES)[0]:.2f}" for directory in directories)],
        ]
        print("\n".join([*machine.describe(args.data), "", *table(["keys", *(f"{keys:,}" for keys in SIZES)], rows)]))


if __name__ == "__main__":
    script.run(main)
