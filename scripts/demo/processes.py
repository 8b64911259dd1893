"""Runs five nodes as processes and restarts them: those that were killed, and those that exit with code 70."""

import os
import shutil
import signal
import time

import clusters
from runner import NODES, RESTART_CODE, RESTORE_SECONDS_MAX, Runner, execute

# Flipped bits may be in data that nobody reads. Frequent verification finds them anyway.
SCRUB_INTERVAL = "5s"
# A restart waits this long. The delay doubles each time the node ran for less than SETTLED_SECONDS.
BACKOFF_SECONDS = 0.1
BACKOFF_SECONDS_MAX = 5.0
SETTLED_SECONDS = 10.0


class Processes(Runner):
    kind = "processes"

    def __init__(self, binary, directory, note):
        self.archive = os.path.join(directory, "archive")
        settings = {
            "VAULTDB_ENABLE_FAULT_INJECTION": "true", "VAULTDB_SCRUB_INTERVAL_MS": SCRUB_INTERVAL, "VAULTDB_BACKUP_TO": self.archive,
        }
        super().__init__(binary, directory, note, settings)
        # For each node that is down, this says when to start it, and whether to delete its data first.
        self.restarts = {}
        self.started_at = [0.0] * NODES
        self.backoff = [BACKOFF_SECONDS] * NODES

    def data(self, node):
        return os.path.join(self.directory, f"node{node}")

    def spawn(self, node):
        self.started_at[node] = time.monotonic()
        return super().spawn(node)

    def kill_for(self, nodes, away_seconds, wiped=False):
        with self.lock:
            for node in nodes:
                self.restarts[node] = (time.monotonic() + away_seconds, wiped)
                self.nodes[node].send_signal(signal.SIGKILL)
        for node in nodes:
            self.note(node, "killed (SIGKILL)" + (", data deleted" if wiped else ""))

    def restore(self):
        for node in range(NODES):
            self.nodes[node].wait_exit(clusters.STOP_SECONDS_MAX)
            shutil.rmtree(self.data(node))
        printed = execute([self.binary, "restore", self.archive, *self.own_arguments(0)], RESTORE_SECONDS_MAX, self.environment)
        with self.lock:
            self.restarts = dict.fromkeys(range(NODES), (0.0, False))
        return printed

    def restart_due_nodes(self):
        with self.lock:
            for node in range(NODES):
                code = self.nodes[node].exit_code()
                if code is not None:
                    self.on_exit(node, code)

    def on_exit(self, node, code):
        """Schedules the restart of a node that has exited, or restarts it if that is due."""
        now = time.monotonic()
        if node not in self.restarts:
            if code != RESTART_CODE and code >= 0:
                self.broken = self.broken or f"node{node} exited with code {code}"
                return
            if code == RESTART_CODE:
                self.gave_up.append((now, node))
            if now - self.started_at[node] >= SETTLED_SECONDS:
                self.backoff[node] = BACKOFF_SECONDS
            self.restarts[node] = (now + self.backoff[node], False)
            self.backoff[node] = min(2 * self.backoff[node], BACKOFF_SECONDS_MAX)
            self.note(node, f"exited with code {code}" if code >= 0 else f"killed by signal {-code}")
        when, wiped = self.restarts[node]
        if now >= when:
            if wiped:
                shutil.rmtree(self.data(node))
            del self.restarts[node]
            self.restart(node)
            self.note(node, "restarted")
