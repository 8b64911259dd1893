"""Runs the tests of Kubernetes or etcd on VaultDB, and compares the results with the expected failures. See run.sh.

The run fails if a listed test passes, if another test fails three times, if more than one test in 30 needs a retry, or if a node crashes.
The report says whether a test of Kubernetes also fails with etcd. Such a test belongs in the list.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Literal

from attempt import Attempt, Outcome, attempt, isolated
from build import HERE, Build, BuildFailed, Test
from suites import SUITES, Suite
from verdict import Verdict, is_unstable, judge

# After this many failures, no more tests are repeated. That would only delay the report.
FAILURES_MAX = 5


def leave_out(function: Literal["skip", "unavailable"], reason: str) -> int:
    """Records with this function of skip.sh that the suite did not run, and returns the exit code for that."""
    return subprocess.call(["bash", "-c", '. "$1" && "$2" "$3"', "peer-suites", HERE / "../../scripts/lib/skip.sh", function, reason])


def expected_failures(suite: Suite) -> dict[str, str]:
    lines = (HERE / suite.name / "expected_failures.txt").read_text().splitlines()
    entries = [line.partition(": ") for line in lines if line and not line.startswith("#")]
    for name, _, reason in entries:
        if not reason:
            sys.exit(f"peer-suites: the expected failure {name} needs a reason after a colon")
    return {name: reason for name, _, reason in entries}


class Run:
    def __init__(self, suite: Suite, vaultdb: Path, logs: Path) -> None:
        self.suite = suite
        self.vaultdb = vaultdb
        self.logs = logs
        self.expected = expected_failures(suite)
        self.verdicts: dict[str, Verdict] = {}

    def attempt(self, test: Test, label: str, store: str = "vaultdb") -> Attempt:
        return attempt(test, self.vaultdb, self.logs / test.name / label, store)

    def run(self, tests: list[Test], jobs: int) -> None:
        shutil.rmtree(self.logs, ignore_errors=True)
        with ThreadPoolExecutor(jobs) as pool:
            attempts = list(pool.map(lambda test: self.attempt(test, "first"), tests))
        for test, first in zip(tests, attempts, strict=True):
            self.verdicts[test.name] = self.settle(test, first)

    def settle(self, test: Test, first: Attempt) -> Verdict:
        attempts = [first]
        is_hopeless = self.has_too_many_failures()

        def repeat() -> Outcome:
            if not is_hopeless:
                attempts.append(self.attempt(test, f"alone-{len(attempts)}"))
            return attempts[-1].outcome

        def fails_with_etcd() -> bool:
            return self.suite.has_control and not is_hopeless and self.attempt(test, "etcd", "etcd").outcome == Outcome.FAILED

        verdict = judge(first.outcome, test.name in self.expected, repeat, fails_with_etcd)
        if verdict not in (Verdict.PASSED, Verdict.SKIPPED, Verdict.EXPECTED_FAILURE, Verdict.UNEXPECTED_PASS):
            failed = [each for each in attempts if each.outcome != Outcome.PASSED]
            print(f"\n{test.name} {verdict.value}:\n{failed[-1].excerpt()}\n", flush=True)
        return verdict

    def named(self, *verdicts: Verdict) -> list[str]:
        return [name for name, verdict in self.verdicts.items() if verdict in verdicts]

    def has_too_many_failures(self) -> bool:
        return len(self.named(Verdict.UNEXPECTED_FAILURE, Verdict.BROKEN)) >= FAILURES_MAX

    def report(self) -> int:
        for verdict in Verdict:
            if names := self.named(verdict):
                print(f"{len(names):4} {verdict.value}")
            if verdict not in (Verdict.PASSED, Verdict.SKIPPED):
                print("".join(f"       {name}: {self.expected.get(name, '')}".removesuffix(": ") + "\n" for name in names), end="")
        if is_unstable(list(self.verdicts.values())):
            print("too many tests passed only when repeated")
            return 1
        return 1 if self.named(Verdict.UNEXPECTED_PASS, Verdict.UNEXPECTED_FAILURE, Verdict.BROKEN, Verdict.CRASHED) else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/peer_suites/run.sh", description=__doc__)
    for path in ("--vaultdb", "--debian", "--output"):
        parser.add_argument(path, type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("--only", type=re.compile, default="", metavar="REGEX", help="run the tests whose PACKAGE.TEST matches")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)) + 2, help="tests at once (default: processors + 2)")
    args = parser.parse_args()
    if args.jobs < 1:
        parser.error("--jobs must be at least 1")
    suite = SUITES[args.suite]
    build = Build(suite, args.debian, args.output / suite.name)
    for release in build.other_releases():
        print(f"the edits and the expected failures were not written for {release}")

    try:
        tests = build.tests()
    except (BuildFailed, FileNotFoundError, subprocess.SubprocessError) as error:
        print(error, flush=True)
        return leave_out("unavailable", "the suite does not compile; adapt tests/peer_suites to today's packages of Debian unstable")
    if not isolated(["true"], HERE, build.output / "namespaces", {}, seconds_max=60):
        return leave_out("skip", "cannot create namespaces: " + " ".join((build.output / "namespaces").read_text().split()))

    run = Run(suite, args.vaultdb, build.output / "logs")
    for name in sorted(run.expected.keys() - {test.name for test in tests}):
        print(f"the expected failure {name} is no longer in the suite")
    chosen = [test for test in tests if args.only.search(test.name)]
    if not chosen:
        parser.error(f"no test matches {args.only.pattern}")
    print(f"running {len(chosen)} tests of {suite.name}; their logs are in {run.logs}", flush=True)
    run.run(chosen, args.jobs)
    return run.report()


if __name__ == "__main__":
    sys.exit(main())
