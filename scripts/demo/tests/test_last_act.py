"""Which writes a restored cluster may lack, and what the demo says about them."""

import unittest

import history
import last_act
from history import ACKNOWLEDGED, REFUSED, UNKNOWN, Request
from test_verdict import TOKEN, judged, text

# One each second, acknowledged 0.1 s later.
WRITES = [Request(f"k{second}", second, second + 0.1, ACKNOWLEDGED, 1) for second in range(30)]


def keys(numbers):
    return [f"k{number}" for number in numbers]


def loss(*nodes, requests=WRITES, archived=5.0):
    """`nodes`: the keys of each."""
    contents = [history.check(requests, [(key, history.value_of(key, TOKEN)) for key in node], TOKEN) for node in nodes]
    return last_act.judge(requests, contents, archived)


class JudgeTest(unittest.TestCase):
    def test_the_newest_writes_may_be_lost_and_are_counted(self):
        found = loss(keys(range(26)), keys(range(26)))
        self.assertEqual((found.writes, round(found.seconds, 3), found.reasons), (4, 3.0, []))
        self.assertEqual(loss(keys(range(30))), last_act.Loss(0, 0.0, []))

    def test_a_write_before_a_restored_one_must_be_there(self):
        self.assertEqual(loss(keys([*range(20), 21])).reasons, ["1 lost although they were archived: k20"])

    def test_a_write_before_a_restored_one_of_unknown_outcome_must_be_there(self):
        requests = [*WRITES, Request("unsure", 29.0, 29.5, UNKNOWN, 1)]
        self.assertIn("k28", loss([*keys(range(28)), "unsure"], requests=requests).reasons[0])

    def test_of_two_concurrent_writes_either_may_be_lost(self):
        requests = [*WRITES[:10], Request("slow", 8.5, 9.5, ACKNOWLEDGED, 1)]
        self.assertEqual(loss([*keys(range(9)), "slow"], requests=requests).reasons, [])
        self.assertEqual(loss(keys(range(10)), requests=requests).reasons, [])

    def test_a_write_that_was_reported_as_archived_must_be_there(self):
        self.assertEqual(loss(keys(range(4))).reasons, ["1 lost although they were archived: k4"])

    def test_nodes_must_agree(self):
        self.assertEqual(loss(keys(range(26)), keys(range(25))).reasons, ["the nodes do not hold the same writes"])

    def test_refused_and_foreign_keys_must_not_appear(self):
        requests = [*WRITES, Request("refused", 1.0, 1.5, REFUSED, 1)]
        found = loss([*keys(range(26)), "refused", "foreign"], requests=requests)
        self.assertEqual(found.reasons, ["1 wrong: foreign", "1 refused but present: refused"])


class VerdictTest(unittest.TestCase):
    def with_loss(self, found, **options):
        verdict = judged(**options)
        verdict.loss = found
        self.assertLess(max(len(line) for line, _ in verdict.lines()), 80)
        return verdict

    def test_the_loss_is_shown_apart_from_the_other_steps(self):
        verdict = self.with_loss(loss(keys(range(26))))
        self.assertTrue(verdict.passed)
        self.assertIn("3.0 s of writes (goal 15 s)", text(verdict))
        self.assertIn("20 writes, 0 lost", text(verdict))
        self.assertEqual(verdict.to_json()["restore"]["lost"], 4)

    def test_a_missed_goal_is_shown(self):
        self.assertIn("19.0 s of writes (goal 15 s: missed)", text(self.with_loss(loss(keys(range(10))))))

    def test_a_failed_restore_fails_the_demo(self):
        verdict = self.with_loss(loss(keys(range(4))))
        self.assertFalse(verdict.passed)
        self.assertIn("restore: 1 lost although they were archived: k4", text(verdict))

    def test_a_good_restore_does_not_excuse_an_earlier_loss(self):
        self.assertFalse(self.with_loss(last_act.Loss(), missing=["k7"]).passed)


if __name__ == "__main__":
    unittest.main()
