"""Tests the warning that benchmarks print on a busy host."""

import contextlib
import io
import unittest
from unittest import mock

import machine


def printed(before, after):
    files = [io.StringIO(f"cpu  {ticks}\n") for ticks in (before, after)]
    with mock.patch("builtins.open", side_effect=files), contextlib.redirect_stderr(io.StringIO()) as output, machine.warn_of_busy_host():
        pass
    return output.getvalue()


class BusyHost(unittest.TestCase):
    def test_time_stolen_during_the_run_is_reported(self):
        self.assertIn("took 25% of", printed("900 0 0 0 0 0 0 0 0 0", "950 0 0 25 0 0 0 25 40 0"))

    def test_time_stolen_before_the_run_does_not_count(self):
        self.assertEqual(printed("0 0 0 0 0 0 0 900 0 0", "99 0 0 0 0 0 0 901 0 0"), "")
