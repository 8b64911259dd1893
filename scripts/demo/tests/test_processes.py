"""Nodes are restarted if they were killed or exited with code 70, and only then."""

import os
import tempfile
import time
import unittest

import processes
from nodes import Node

NODE = 3
WAIT_SECONDS_MAX = 10


class Stubs(processes.Processes):
    """Runs `sleep` instead of nodes, or processes that exit with the next code of `codes`."""

    def __init__(self, directory, codes=()):
        self.codes = list(codes)
        self.spawned = 0
        self.notes = []
        super().__init__("", directory, lambda node, text: self.notes.append(text))
        for node in range(self.size):
            os.makedirs(self.data(node))
        self.nodes = [None] * NODE + [self.spawn(NODE)]

    def spawn(self, node):
        self.spawned += 1
        self.started_at[node] = time.monotonic()
        command = ["sh", "-c", f"exit {self.codes.pop(0)}"] if self.codes else ["sleep", "60"]
        return Node(command, self.log(node), env=os.environ).start()

    def handle_exit(self):
        """Waits for the node to exit, then does what the thread does."""
        code = self.nodes[NODE].wait_exit(WAIT_SECONDS_MAX)
        self.on_exit(NODE, code)


class RestartTest(unittest.TestCase):
    def stubs(self, codes=()):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        stubs = Stubs(directory.name, codes)
        self.addCleanup(stubs.kill, NODE)
        return stubs

    def test_exit_code_70_restarts_with_growing_delays(self):
        stubs = self.stubs([processes.RESTART_CODE, processes.RESTART_CODE])
        pauses = []
        for _ in range(2):
            stubs.handle_exit()
            self.assertIn(NODE, stubs.restarts, "not at once")
            pauses.append(stubs.backoff[NODE])
            stubs.restarts[NODE] = (0.0, False)
            stubs.handle_exit()
        self.assertEqual(stubs.spawned, 3)
        self.assertEqual([node for _, node in stubs.gave_up], [NODE, NODE])
        self.assertEqual(pauses[1], 2 * pauses[0])
        self.assertIsNone(stubs.broken)

    def test_a_killed_node_restarts_with_its_data(self):
        stubs = self.stubs()
        stubs.kill_for([NODE], 0.0)
        stubs.handle_exit()
        self.assertEqual(stubs.spawned, 2)
        self.assertTrue(os.path.isdir(stubs.data(NODE)))
        self.assertEqual(stubs.gave_up, [])

    def test_a_wiped_node_restarts_without_data(self):
        stubs = self.stubs()
        stubs.kill_for([NODE], 0.0, wiped=True)
        stubs.handle_exit()
        self.assertEqual(stubs.spawned, 2)
        self.assertFalse(os.path.exists(stubs.data(NODE)))

    def test_a_node_does_not_restart_too_early(self):
        stubs = self.stubs()
        stubs.kill_for([NODE], 3600.0)
        stubs.handle_exit()
        self.assertEqual(stubs.spawned, 1)

    def test_another_exit_code_breaks_the_demo(self):
        stubs = self.stubs([1])
        stubs.handle_exit()
        self.assertEqual(stubs.spawned, 1)
        self.assertIn("node3 exited with code 1", stubs.broken)


if __name__ == "__main__":
    unittest.main()
