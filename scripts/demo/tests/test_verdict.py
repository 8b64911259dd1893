"""When the demo passes, and what it prints otherwise."""

import unittest

import history
from history import ACKNOWLEDGED, UNKNOWN, Request
from experiment import Result
from verdict import Verdict

TOKEN = "t"
NODES = 5
REQUESTS = [Request(f"k{number}", number / 10, number / 10 + 0.02, ACKNOWLEDGED, 1) for number in range(20)]
UNSURE = Request("unsure", 0.0, 9.9, UNKNOWN, 20)


def healed(title="a fault", healthy=3.0, lasts=0.0):
    return Result(title, 1.0, lasts, detected=0.5, serving=1.0, healthy=healthy, healed_by="x", gap=0.3)


def judged(missing=(), also=(), results=(), planned=None, failures=(), requests=(*REQUESTS, UNSURE)):
    """The verdict if every node holds all acknowledged writes. The last one lacks `missing` and has `also`."""
    contents = []
    for node in range(NODES):
        there = [request.key for request in requests if request.state == ACKNOWLEDGED]
        if node == NODES - 1:
            there = [key for key in there if key not in missing] + list(also)
        contents.append(history.check(requests, [(key, history.value_of(key, TOKEN)) for key in there], TOKEN))
    slots = history.slots(requests, 0.0, 2.0)
    planned = len(results) if planned is None else planned
    return Verdict(list(requests), [], slots, contents, list(results), planned, list(failures))


def text(verdict):
    return "\n".join([*verdict.details(), *(line for line, _ in verdict.lines())])


class VerdictTest(unittest.TestCase):
    def test_it_passes_if_nothing_is_lost_and_every_fault_is_repaired(self):
        verdict = judged(results=[healed()])
        self.assertTrue(verdict.passed, verdict.reasons())
        self.assertIn("20 writes, 0 lost", text(verdict))
        self.assertIn("passed:", text(verdict))

    def test_one_lost_write_on_one_node_fails_it(self):
        verdict = judged(missing=["k7"], results=[healed()])
        self.assertFalse(verdict.passed)
        self.assertEqual(verdict.lost, 1)
        self.assertIn("1 lost", text(verdict))
        self.assertIn("node4: 1 lost: k7", text(verdict))
        self.assertNotIn("passed:", text(verdict))
        self.assertFalse(verdict.to_json()["passed"])

    def test_an_unknown_write_may_take_effect_on_all_nodes_but_not_on_one(self):
        self.assertTrue(judged().passed)
        verdict = judged(also=["unsure"])
        self.assertFalse(verdict.passed)
        self.assertIn("do not hold the same", text(verdict))

    def test_actors_are_summarized_by_the_slowest(self):
        one, other = healed(), healed()
        self.assertNotIn("panicked or hung", text(judged(results=[one, other])))
        one.replaced, other.replaced, other.detected = 0.022, 0.041, 0.8
        summary = text(judged(results=[one, other, healed()]))
        self.assertIn("2 panicked or hung: detected within 800 ms, replaced within 41 ms after that", summary)

    def test_an_unrepaired_fault_fails_it(self):
        broken = Result("a fault", 1.0, failure="the cluster is healthy: not within 90 s")
        self.assertFalse(judged(results=[broken]).passed)

    def test_a_step_that_did_not_run_fails_it(self):
        self.assertFalse(judged(results=[healed()], planned=2).passed)

    def test_an_unreadable_node_fails_it(self):
        self.assertFalse(judged(failures=["the keys on node3 could not be read"]).passed)

    def test_a_failure_fits_80_columns_and_has_no_banner(self):
        verdict = judged(failures=["a long reason " * 20])
        self.assertLess(max(len(line) for line, _ in verdict.lines()), 80)
        self.assertNotIn("█", text(verdict))
        self.assertIn("█", text(judged()))

    def test_nothing_acknowledged_fails_it(self):
        self.assertFalse(judged(requests=[UNSURE]).passed)

    def test_requests_and_slots_are_percentages(self):
        verdict = judged()
        self.assertAlmostEqual(verdict.served_percent, 100 * 20 / 21)
        self.assertAlmostEqual(verdict.available_percent, 100.0)
        self.assertIn("missed", text(verdict))

    def test_recovery_does_not_include_the_duration_of_the_fault(self):
        verdict = judged(results=[healed("long", healthy=6.0, lasts=5.0), healed("slow", healthy=2.0)])
        self.assertEqual(verdict.slowest.title, "slow")
        self.assertAlmostEqual(verdict.to_json()["slowest_recovery_s"], 2.0)


if __name__ == "__main__":
    unittest.main()
