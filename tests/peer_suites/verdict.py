"""Decides what the attempts of a test mean."""

import enum
from collections.abc import Callable

from attempt import Outcome

# The tests assume a fast machine, so one that fails beside others is repeated alone this often.
REPETITIONS_MAX = 2


class Verdict(enum.Enum):
    PASSED = "passed"
    PASSED_ALONE = "passed only when repeated alone"
    EXPECTED_FAILURE = "failed as expected"
    SKIPPED = "skipped themselves, or started no store"
    BROKEN = "failed with etcd, too"
    UNEXPECTED_PASS = "passed unexpectedly"
    UNEXPECTED_FAILURE = "failed unexpectedly"
    CRASHED = "made a node exit or panic"


def judge(first: Outcome, is_listed: bool, repeat: Callable[[], Outcome], fails_with_etcd: Callable[[], bool]) -> Verdict:
    if first == Outcome.CRASHED:
        return Verdict.CRASHED
    if first == Outcome.SKIPPED:
        return Verdict.SKIPPED
    if is_listed:
        return Verdict.UNEXPECTED_PASS if first == Outcome.PASSED else Verdict.EXPECTED_FAILURE
    if first == Outcome.PASSED:
        return Verdict.PASSED
    for _ in range(REPETITIONS_MAX):
        outcome = repeat()
        if outcome == Outcome.CRASHED:
            return Verdict.CRASHED
        if outcome == Outcome.PASSED:
            return Verdict.PASSED_ALONE
    return Verdict.BROKEN if fails_with_etcd() else Verdict.UNEXPECTED_FAILURE


def is_unstable(verdicts: list[Verdict]) -> bool:
    """A slow machine explains a few repetitions. More than one, and one in 30 tests, points to a fault that comes and goes."""
    return verdicts.count(Verdict.PASSED_ALONE) > max(1, len(verdicts) // 30)
