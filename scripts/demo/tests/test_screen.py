"""What the demo shows fits 80 columns, and details go to the log only."""

import io
import unittest

import banner
import status_lines
from experiment import Result
from terminal import Terminal, clipped


def status(role, health="healthy", revision=7362):
    return {"node": {"state": role}, "health": {"state": health}, "store": {"revision": revision}}


def text(line):
    return "".join(part for part, _ in line)


class ScreenTest(unittest.TestCase):
    def test_five_tiles_fill_a_line_in_every_state(self):
        restored = status("leader", revision=1_798_000_000_000_042)
        statuses = [restored, None, status("candidate", "degraded", 172_800_000), status("starting"), status("follower")]
        lines = status_lines.tiles(statuses)
        self.assertEqual({len(text(line)) for line in lines}, {79})
        self.assertRegex(text(lines[1]), "leader.*down.*candidate.*starting.*follower")
        self.assertEqual([style for _, style in lines[0]], ["head", "bad", "warn", "warn", "good"])

    def test_the_banner_breaks_only_if_it_is_too_wide(self):
        for writes, height in ((7_362, 3), (359_463, 3), (172_800_000, 6)):
            lines = banner.lines(f"{writes:,} writes, 0 lost")
            self.assertEqual(len(lines), height)
            self.assertLess(max(map(len, lines)), 80)
        self.assertEqual(banner.lines("7,0"), ["▀▀█   █▀█", "  █   █ █", "  ▀ █ ▀▀▀"])

    def test_a_fault_takes_one_line_without_the_text_of_the_node(self):
        result = Result("killed the leader", 0.0, serving=0.281, resumed="writing again", healed_by="Corruption: block checksum")
        self.assertEqual(text(result.line()), "✓ killed the leader: writing again after 0.28 s")
        result.failure = "node1 is failed"
        self.assertEqual(text(result.line()), "✗ killed the leader: failed")

    def test_the_log_is_not_on_the_screen(self):
        log, screen = io.StringIO(), io.StringIO()
        terminal = Terminal(list, log, screen)
        terminal.log("node1", "Corruption: block checksum")
        terminal.show([("passed", "good")])
        self.assertEqual(screen.getvalue(), "passed\n")
        self.assertIn("Corruption: block checksum\npassed\n", log.getvalue())

    def test_status_lines_are_cut_to_a_narrow_terminal(self):
        self.assertEqual(text(clipped([("abc", "good"), ("def", "bad"), ("ghi", "bad")], 4)), "abcd")


if __name__ == "__main__":
    unittest.main()
