"""How a step finds out that its fault was detected and what repaired it."""

import io
import time
import types
import unittest

import checks
import experiment
import steps
from terminal import Terminal
from watch import Event, Watch


class ExperimentTest(unittest.TestCase):
    def setUp(self):
        self.watch = Watch([], lambda event: None)
        cluster = types.SimpleNamespace(broken=None, ports=[1, 2], size=2)
        self.experiment = experiment.Experiment(cluster, self.watch, None, Terminal(list, io.StringIO()), "t", 0)
        self.experiment.begin("a fault")
        self.addCleanup(setattr, experiment, "DETECT_SECONDS_MAX", experiment.DETECT_SECONDS_MAX)
        experiment.DETECT_SECONDS_MAX = 0.0

    def add_event(self, node, what, component="store", after=0.5):
        self.watch.add(Event(node, self.experiment.unix_moment + after, component, what, "why"))

    def test_detected_is_the_first_event_that_fits(self):
        self.add_event(1, "failed", after=-5.0)
        self.add_event(1, "fault_injected", after=0.1)
        self.add_event(0, "failed", after=0.2)
        self.add_event(1, "failed", component="raft", after=0.3)
        self.add_event(1, "failed", after=0.4)
        self.experiment.wait_detected(nodes={1}, components={"store"})
        self.assertAlmostEqual(self.experiment.result.detected, 0.4, places=3)
        self.assertIn("node1: store failed: why", self.experiment.result.detected_by)

    def test_an_undetected_fault_fails_the_step(self):
        self.add_event(1, "fault_injected")
        with self.assertRaisesRegex(checks.Failed, "detected: not within"):
            self.experiment.wait_detected()

    def test_an_observation_counts_without_an_event(self):
        self.experiment.wait_detected(seen=lambda: "node1 leads")
        self.assertEqual(self.experiment.result.detected_by, "node1 leads")
        self.assertLess(self.experiment.result.detected, time.monotonic())

    def test_the_repair_is_described_by_the_node_itself(self):
        self.add_event(0, "restarted")
        self.add_event(1, "recovered", component="cluster")
        self.assertIsNone(self.experiment.repair(1))
        self.add_event(1, "restarted")
        self.assertEqual(self.experiment.repair(1), "store restarted: why")

    def test_replacement_counts_from_the_first_failure_on_the_node(self):
        self.add_event(0, "panicked", after=0.1)
        self.add_event(1, "hung", component="raft", after=0.8)
        self.add_event(1, "restarted", component="raft", after=0.81)
        with self.assertRaisesRegex(checks.Failed, "dispatcher is replaced: not within"):
            self.experiment.wait_replaced(1, "dispatcher")
        self.add_event(1, "restarted", component="dispatcher", after=0.83)
        self.experiment.wait_replaced(1, "dispatcher")
        self.assertAlmostEqual(self.experiment.result.replaced, 0.03, places=3)

    def test_exits_before_the_fault_do_not_count(self):
        self.experiment.cluster.gave_up = [(self.experiment.moment - 1.0, 1), (self.experiment.moment + 0.1, 0)]
        self.assertIsNone(steps.gave_up(self.experiment, 1))
        self.assertEqual(steps.gave_up(self.experiment, 0), "node0 exited")

    def test_the_seed_alone_picks_the_victim_among_all_nodes(self):
        def victim(seed, leader):
            watch = types.SimpleNamespace(leader=lambda: leader)
            run = experiment.Experiment(types.SimpleNamespace(size=5), watch, None, None, "t", seed)
            self.assertNotEqual(run.follower(), leader)
            return run.any_node()

        victims = [victim(seed, leader=0) for seed in range(50)]
        self.assertEqual(set(victims), set(range(5)))
        self.assertEqual(victims, [victim(seed, leader=3) for seed in range(50)])

    def test_a_broken_node_fails_the_step(self):
        self.experiment.cluster.broken = "node1 exited with code 1"
        with self.assertRaisesRegex(checks.Failed, "exited with code 1"):
            self.experiment.wait("anything", 60, lambda: None)


if __name__ == "__main__":
    unittest.main()
