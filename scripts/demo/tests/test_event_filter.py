"""What several nodes report at once is one line."""

import unittest

from event_filter import REPETITION_SECONDS, EventFilter
from watch import Event


def event(node, detail, time=100.0, what="degraded"):
    return Event(node, time, "cluster", what, detail)


class EventFilterTest(unittest.TestCase):
    def setUp(self):
        self.filter = EventFilter()

    def test_the_same_text_from_another_node_is_a_repetition(self):
        self.assertIsNotNone(self.filter.line(event(1, "node2 was away for 310 ms")))
        self.assertIsNone(self.filter.line(event(3, "node2 was away for 312 ms", 100.4)))

    def test_text_about_another_member_is_not(self):
        self.filter.line(event(1, "unreachable: node2"))
        self.assertIsNotNone(self.filter.line(event(1, "unreachable: node4")))

    def test_the_same_text_is_printed_again_later(self):
        self.filter.line(event(1, "unreachable: node2"))
        self.assertIsNotNone(self.filter.line(event(1, "unreachable: node2", 100.1 + REPETITION_SECONDS)))

    def test_a_start_is_not_printed(self):
        self.assertIsNone(self.filter.line(event(1, "", what="started")))

    def test_a_line_without_a_detail_has_no_colon(self):
        self.assertEqual(self.filter.line(event(1, "", what="recovered")), "cluster recovered")


if __name__ == "__main__":
    unittest.main()
