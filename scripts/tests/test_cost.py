"""The cost gate fails when it should."""

import sys
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "bench" / "suites"))
from cost import compare

BUDGETS = {"lone write": {"instructions": 1000.0, "bytes to disk": 0.0}}


class Gate(unittest.TestCase):
    def passes(self, counts):
        return compare({"lone write": counts}, BUDGETS)[1]

    def test_three_percent_more_fail(self):
        self.assertEqual([self.passes({"instructions": count}) for count in (500, 1015, 1030)], [True, True, False])

    def test_work_without_a_budget_fails(self):
        self.assertTrue(self.passes({"bytes to disk": 0}))
        self.assertFalse(self.passes({"bytes to disk": 0.01}))
        self.assertFalse(self.passes({"allocations": 1}))

    def test_a_run_that_counts_nothing_fails(self):
        self.assertFalse(compare({}, BUDGETS)[1])
        self.assertFalse(self.passes({"instructions": 0}))
