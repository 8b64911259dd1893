"""A run must not pass by mistake."""

import contextlib
import io
import unittest
from pathlib import Path

from attempt import Outcome
from run import Run
from suites import KUBERNETES
from verdict import Verdict, judge

PASSED, FAILED, CRASHED = Outcome.PASSED, Outcome.FAILED, Outcome.CRASHED


def verdict(first: Outcome, *repetitions: Outcome, is_listed: bool = False, fails_with_etcd: bool = False) -> Verdict:
    return judge(first, is_listed, iter(repetitions).__next__, lambda: fails_with_etcd)


def exit_code(*verdicts: Verdict) -> int:
    """Of a run in which a hundred other tests have passed."""
    run = Run(KUBERNETES, Path(), Path())
    run.verdicts = {f"Test{number}": each for number, each in enumerate([*verdicts, *[Verdict.PASSED] * 100])}
    with contextlib.redirect_stdout(io.StringIO()):
        return run.report()


class Verdicts(unittest.TestCase):
    def test_a_listed_test_must_fail(self) -> None:
        self.assertEqual(verdict(FAILED, is_listed=True), Verdict.EXPECTED_FAILURE)
        self.assertEqual(verdict(PASSED, is_listed=True), Verdict.UNEXPECTED_PASS)

    def test_a_failure_counts_unless_it_passes_alone_or_etcd_has_it_too(self) -> None:
        self.assertEqual(verdict(FAILED, FAILED, PASSED), Verdict.PASSED_ALONE)
        self.assertEqual(verdict(FAILED, FAILED, FAILED), Verdict.UNEXPECTED_FAILURE)
        self.assertEqual(verdict(FAILED, FAILED, FAILED, fails_with_etcd=True), Verdict.BROKEN)

    def test_nothing_excuses_a_crash(self) -> None:
        self.assertEqual(verdict(CRASHED, is_listed=True), Verdict.CRASHED)
        self.assertEqual(verdict(FAILED, CRASHED, PASSED), Verdict.CRASHED)

    def test_one_test_with_an_unlisted_result_fails_the_run(self) -> None:
        self.assertEqual(exit_code(Verdict.EXPECTED_FAILURE, Verdict.SKIPPED), 0)
        for surprise in (Verdict.UNEXPECTED_PASS, Verdict.UNEXPECTED_FAILURE, Verdict.BROKEN, Verdict.CRASHED):
            self.assertEqual(exit_code(surprise), 1, surprise)

    def test_only_a_few_tests_may_need_a_repetition(self) -> None:
        self.assertEqual(exit_code(*[Verdict.PASSED_ALONE] * 3), 0)
        self.assertEqual(exit_code(*[Verdict.PASSED_ALONE] * 5), 1)
