"""Runs the cases of a scenario side by side, each in namespaces of its own. The script of each scenario says what it checks.

A supervisor restarts nodes after expected exits.
"""

import argparse
import collections
import contextlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import cgroups
import disks
from skips import report_skip

from scenarios import MODES, SCENARIOS

ISOLATED = ["scripts/own-network.sh", "unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
# A case ends by itself when its time is up. It has this long to report that.
REPORT_SECONDS_MAX = 120
FAILED = "failed"


@dataclass
class Runner:
    args: argparse.Namespace
    # These words are the options that only the scenario has.
    options: list[str]
    folder: Path
    fault_library: Path | None = None
    memory_group: Path | None = None

    def run(self, mode: str, case: str) -> str:
        """Returns the outcome. All processes of the case end with its namespaces, and its logs stay if it fails."""
        scenario = SCENARIOS[self.args.scenario]
        folder = self.folder / f"{mode}-{case}"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        began = time.monotonic()
        arguments = [self.args.scenario, case, self.args.binary, mode, folder, self.fault_library or "", self.memory_group or ""]
        isolation = [] if scenario.uses_docker else ISOLATED
        command = [*isolation, sys.executable, "-B", Path(__file__).with_name("case.py"), *arguments, *self.options]
        stderr = None if scenario.measures else subprocess.PIPE
        seconds_max = scenario.case_seconds_max + REPORT_SECONDS_MAX
        try:
            done = subprocess.run(command, stdout=subprocess.PIPE, stderr=stderr, text=True, timeout=seconds_max, check=False)
        except subprocess.TimeoutExpired:
            print(f"FAIL  {mode} {case}: it does not end; see {folder}", flush=True)
            return FAILED
        if done.returncode != 0:
            print(f"FAIL  {mode} {case}: {done.stdout}{done.stderr or ''}--- the whole logs are in {folder}", flush=True)
            return FAILED
        outcome = done.stdout.strip()
        print(f"ok    {mode} {case}: {outcome}, {time.monotonic() - began:.0f} s", flush=True)
        if not self.args.keep:
            shutil.rmtree(folder)
        return outcome


def parse_seeds(text: str) -> list[int]:
    return [int(seed) for seed in text.split(",")]


def parse_arguments() -> tuple[argparse.Namespace, list[str], list[tuple[str, str]]]:
    """Also returns the scenario's own options, and the mode and the name of each case."""
    own_help = "\n".join(scenario.option_parser(name).format_help() for name, scenario in SCENARIOS.items() if scenario.add_options)
    parser = argparse.ArgumentParser(
        prog="tests/faults/run.sh", description=__doc__, epilog=own_help, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--binary", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--folder", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("--mode", choices=MODES, help="by default, each case runs in both")
    parser.add_argument("--seed", type=parse_seeds, default=[1], metavar="S[,S...]")
    parser.add_argument("--sequences", type=int, default=1, metavar="N", help="run N consecutive seeds from each S")
    parser.add_argument("--only", default="", metavar="REGEX", help="run only these cells, such as table,eio,majority,running")
    parser.add_argument("--jobs", type=int, default=4, metavar="J")
    parser.add_argument("--keep", action="store_true", help="also keep the steps and logs of cases that pass")
    args, options = parser.parse_known_args()
    scenario = SCENARIOS[args.scenario]
    own_args = scenario.option_parser(args.scenario).parse_args(options)
    seeds = sorted({first + offset for first in args.seed for offset in range(args.sequences)})
    all_names = scenario.cells(own_args) if scenario.cells else map(str, seeds)
    names = [name for name in all_names if re.search(args.only, name)]
    cases = [(mode, name) for name in names for mode in scenario.modes if args.mode in (None, mode)]
    return args, options, cases or parser.error("no case matches")


def main() -> int:
    args, options, cases = parse_arguments()
    scenario = SCENARIOS[args.scenario]
    folder = args.folder / args.scenario
    folder.mkdir(parents=True, exist_ok=True)
    # The exit leaves through the block that removes the memory group.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with contextlib.ExitStack() as stack:
        runner = Runner(args, options, folder)
        if not scenario.measures:
            runner.memory_group = stack.enter_context(cgroups.memory_group())
            if not runner.memory_group and scenario.needs_memory_group:
                report_skip(args.scenario, "it needs a cgroup that limits memory")
                return 0
            if not runner.memory_group:
                print("This user cannot create a cgroup, so the kernel does not enforce the memory limits.")
            runner.fault_library = disks.build_fault_library(folder)
        pool = stack.enter_context(ThreadPoolExecutor(1 if scenario.measures else args.jobs))
        if scenario.preparation and FAILED in [runner.run(mode, scenario.preparation) for mode in {mode for mode, _ in cases}]:
            return 1
        outcomes = list(pool.map(lambda case: runner.run(*case), cases))

    for outcome, count in collections.Counter(outcomes).most_common():
        print(f"{count} {outcome}")
    for (mode, name), outcome in zip(cases, outcomes, strict=True):
        if outcome == FAILED:
            selection = ["--mode", mode, "--only" if scenario.cells else "--seed", name]
            print("to repeat: tests/faults/run.sh", shlex.join([args.scenario, *selection, *options]))
    return int(FAILED in outcomes)


if __name__ == "__main__":
    sys.exit(main())
