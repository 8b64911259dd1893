"""Checks the launcher with shell scripts in the place of nodes."""

import os
import signal
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from checks import Failed
from nodes import Node

SECONDS_MAX = 30
SERVE = "echo ready; exec /bin/sleep 60"


class NodeTest(unittest.TestCase):
    def node(self, script, variables=None):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        node = Node(["/bin/sh", "-c", script], Path(folder.name, "stub.log"), variables)
        self.addCleanup(node.kill)
        return node

    def test_a_failing_block_kills_its_node(self):
        node = self.node(SERVE)
        with self.assertRaises(KeyError), node:
            node.wait_for_output("ready", SECONDS_MAX)
            raise KeyError
        self.assertEqual(node.exit_code(), -signal.SIGKILL)

    def test_a_wait_fails_with_the_code_of_an_early_exit(self):
        node = self.node("exit 7").start()
        with self.assertRaisesRegex(Failed, "stub has exited with code 7"):
            node.wait_for_output("ready", SECONDS_MAX)

    def test_a_wait_sees_the_last_words_of_a_node(self):
        node = self.node("echo refused; exit 1").start()
        node.wait_exit(SECONDS_MAX)
        node.wait_for_output("refused", SECONDS_MAX)

    def test_the_output_is_that_of_the_latest_start_and_the_log_keeps_all(self):
        node = self.node("echo $WORD")
        for word in ("first", "second"):
            node.variables["WORD"] = word
            node.start().wait_exit(SECONDS_MAX)
        self.assertEqual(node.output(), "second\n")
        self.assertEqual(node.log.read_text(), "first\nsecond\n")

    def test_a_node_does_not_get_the_variables_of_the_user(self):
        with mock.patch.dict(os.environ, VAULTDB_TOKEN="secret"):
            node = self.node('echo "${VAULTDB_TOKEN-unset} $OWN"', {"OWN": "set"}).start()
        node.wait_exit(SECONDS_MAX)
        self.assertEqual(node.output(), "unset set\n")

    def test_the_memory_of_a_dead_node_is_an_error_with_its_log(self):
        with self.node(SERVE) as node:
            node.wait_for_output("ready", SECONDS_MAX)
            self.assertGreater(node.memory_mib(), 0)
        with self.assertRaisesRegex(Failed, "(?s)stub is not running.*ready"):
            node.memory_mib()
