"""A run must not pass by mistake."""

import contextlib
import io
import unittest
from pathlib import Path
from unittest import mock

from attempt import Outcome
from run import Run
from suites import KUBERNETES
from verdict import Verdict, judge

PASSED, FAILED, CRASHED = Outcome.PASSED, Outcome.FAILED, Outcome.CRASHED


def verdict(first: Outcome, *repetitions: Outcome, is_listed: bool = False, fails_with_etcd: bool = False) -> Verdict:
    return judge(first, is_listed, iter(repetitions).__next__, lambda: fails_with_etcd)


def exit_code(*verdicts: Verdict, is_other_release: bool = False) -> int:
    """Of a run in which a hundred other tests have passed."""
    run = Run(KUBERNETES, Path(), Path())
    run.verdicts = {f"Test{number}": each for number, each in enumerate([*verdicts, *[Verdict.PASSED] * 100])}
    with contextlib.redirect_stdout(io.StringIO()), mock.patch("run.skip", return_value=0):
        return run.report(["a package 9.9"] if is_other_release else [])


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
        self.assertEqual(exit_code(Verdict.CRASHED, is_other_release=True), 1)

    def test_a_surprise_fails_the_run_unless_debian_has_another_release(self) -> None:
        for surprise in (Verdict.UNEXPECTED_PASS, Verdict.UNEXPECTED_FAILURE):
            self.assertEqual(exit_code(surprise), 1)
            self.assertEqual(exit_code(surprise, is_other_release=True), 0)

    def test_only_a_few_tests_are_excused(self) -> None:
        for excused in (Verdict.PASSED_ALONE, Verdict.BROKEN, Verdict.UNEXPECTED_FAILURE):
            self.assertEqual(exit_code(*[excused] * 3, is_other_release=True), 0)
            self.assertEqual(exit_code(*[excused] * 5, is_other_release=True), 1)
