"""Runs five nodes as processes and restarts them: those that were killed, and those that exit with code 70."""

import os
import random
import shutil
import subprocess
import threading
import time

import checks
import clusters

NODES = 5
# Exit code of a node that wants to be restarted.
RESTART_CODE = 70
POLL_SECONDS = 0.02
# Flipped bits may be in data that nobody reads. Frequent verification finds them anyway.
SCRUB_INTERVAL = "5s"
# Delay before a restart. It doubles each time the node ran for less than SETTLED_SECONDS.
BACKOFF_SECONDS = 0.1
BACKOFF_SECONDS_MAX = 5.0
SETTLED_SECONDS = 10.0
# Keeps all ports below those that the kernel uses for outgoing connections.
SHIFT_MAX = 18_000
SHIFT_TRIES_MAX = 100
RESTORE_SECONDS_MAX = 600


def execute(command, seconds, environment=None):
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=seconds, check=False, env=environment, stdin=subprocess.DEVNULL
        )
    except subprocess.TimeoutExpired:
        raise checks.Failed(f"{' '.join(command)}: not done within {seconds} s") from None
    if done.returncode != 0:
        raise checks.Failed(f"{' '.join(command)}: exit code {done.returncode}\n{done.stderr[-clusters.LOG_TAIL_BYTES:]}")
    return done.stdout


def free_shift(*first_ports):
    """A number that makes the ports of all nodes free when added to these."""
    for _ in range(SHIFT_TRIES_MAX):
        shift = random.randrange(SHIFT_MAX)
        if all(clusters.port_is_free(first + shift + node) for first in first_ports for node in range(NODES)):
            return shift
    raise checks.Failed("no free ports")


class Processes(clusters.BootstrappedVaultDb):
    """A context manager. Calls `note(node, text)` for everything that happens to a process."""

    kind = "processes"

    def __init__(self, binary, directory, note):
        self.archive = os.path.join(directory, "archive")
        settings = {
            "VAULTDB_ENABLE_FAULT_INJECTION": "true", "VAULTDB_SCRUB_INTERVAL_MS": SCRUB_INTERVAL, "VAULTDB_BACKUP_TO": self.archive,
        }
        shift = free_shift(self.client_port, self.peer_port)
        super().__init__(binary, NODES, os.path.join(directory, "nodes"), settings, shift)
        self.note = note
        self.stopped = threading.Event()
        self.lock = threading.Lock()
        # Node -> (when to start it, whether to delete its data first).
        self.restarts = {}
        self.started_at = [0.0] * NODES
        self.backoff = [BACKOFF_SECONDS] * NODES
        # (monotonic time, node) of each exit with RESTART_CODE.
        self.gave_up = []
        # Why the demo cannot continue: a node exited in a way that a restart does not fix.
        self.broken = None
        self.restarter = threading.Thread(target=self.run, name="restarter", daemon=True)

    @property
    def ports(self):
        return [self.client_port + node for node in range(self.nodes)]

    def data(self, node):
        return os.path.join(self.directory, f"node{node}")

    def __enter__(self):
        super().__enter__()
        self.restarter.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        if self.restarter.is_alive():
            self.restarter.join(timeout=clusters.STOP_SECONDS_MAX)
        self.stop()

    def spawn(self, node):
        self.started_at[node] = time.monotonic()
        return super().spawn(node)

    def kill(self, nodes, away, wiped=False):
        """Sends SIGKILL. The nodes restart after `away` seconds, without their data if `wiped`."""
        with self.lock:
            for node in nodes:
                self.restarts[node] = (time.monotonic() + away, wiped)
                self.processes[node].kill()
        for node in nodes:
            self.note(node, "killed (SIGKILL)" + (", data deleted" if wiped else ""))

    def restore(self):
        """After all nodes were killed for good: restores node0 from the archive, and starts all. Returns what the command printed."""
        for node, process in enumerate(self.processes):
            process.wait(timeout=clusters.STOP_SECONDS_MAX)
            shutil.rmtree(self.data(node))
        printed = execute([self.binary, "restore", self.archive, *self.own_arguments(0)], RESTORE_SECONDS_MAX, self.environment)
        with self.lock:
            self.restarts = dict.fromkeys(range(self.nodes), (0.0, False))
        return printed

    def run(self):
        while not self.stopped.wait(POLL_SECONDS):
            with self.lock:
                for node, process in enumerate(self.processes):
                    if process.poll() is not None:
                        self.on_exit(node, process.returncode)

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
            self.processes[node] = self.spawn(node)
            self.note(node, "restarted")
