"""Measures searches, listings of folders and a move on one node with 256 MiB of memory, at two sizes of its data."""

import statistics
import subprocess
import time

import checks
import clusters
import machine
import script
from tables import table

SIZES = (100_000, 1_000_000)
FOLDERS = 100
VALUE_BYTES = 100
COMMAND_SECONDS_MAX = 600
SETTINGS = {"VAULTDB_MEMORY_BYTES_MAX": "256MiB", "VAULTDB_SCRUB_INTERVAL_MS": "0"}
# Each command has the number of lines that it must print.
READS = {"get f0/0": 1, "ls --folders": FOLDERS, "grep needle": 1, "grep -i NEEDLE": 1}
MOVE = "mv --prefix f1/ moved/"


def run(node: clusters.Cluster, command: str, lines: int = 1, given: str = "") -> float:
    """Returns the milliseconds from the start of the process to its end."""
    words, began = [node.binary, *command.split(), "--endpoints", node.endpoint(0)], time.monotonic()
    done = subprocess.run(words, input=given, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
    if done.returncode != 0 or len(done.stdout.splitlines()) != lines:
        raise checks.Failed(f"{command}: {done.stderr} {done.stdout[:200]}")
    return (time.monotonic() - began) * 1000


def fill(node: clusters.Cluster, keys: int) -> None:
    pairs = (f"f{number % FOLDERS}/{number}={number:0{VALUE_BYTES}}\n" for number in range(keys - 1))
    run(node, "import --format env", given="".join(pairs) + "f0/last=needle\n")
    node.wait_idle()


def main() -> None:
    arguments = script.Arguments(__doc__)
    arguments.number("rounds", "rounds of each read on each node", 5, 1, 100)
    args = arguments.parse_all()
    with (
        clusters.VaultDb(args.vaultdb, 1, f"{args.data}/small", SETTINGS) as small,
        clusters.VaultDb(args.vaultdb, 1, f"{args.data}/large", SETTINGS, shift=100) as large,
    ):
        nodes = (small, large)
        for node, keys in zip(nodes, SIZES, strict=True):
            fill(node, keys)
        rows = []
        for command, lines in READS.items():
            rounds = [[run(node, command, lines) for node in nodes] for _ in range(args.rounds)]
            rows.append([f"`{command}`, ms", *(f"{statistics.median(times):,.1f}" for times in zip(*rounds, strict=True))])
        rows.append([f"`{MOVE}`, ms", *(f"{run(node, MOVE):,.1f}" for node in nodes)])
        rows.append(["peak memory with the import, MiB", *(f"{node.memory_mib()[0][1]:.0f}" for node in nodes)])
        print("\n".join([*machine.describe(args.data), "", *table(["stored keys", *(f"{keys:,}" for keys in SIZES)], rows)]))


if __name__ == "__main__":
    script.run(main)
