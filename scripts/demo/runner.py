"""What the demo needs of its five nodes, whether they run as processes or as containers."""

import os
import random
import subprocess
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import clusters
import programs
from checks import Failed

NODES = 5
# A node exits with this code if it wants to be restarted.
RESTART_CODE = 70
POLL_SECONDS = 0.02
# This keeps all ports below those that the kernel uses for outgoing connections.
SHIFT_MAX = 18_000
SHIFT_TRIES_MAX = 100
RESTORE_SECONDS_MAX = 600


def execute(command: Sequence[str], seconds: float, environment: Mapping[str, str]) -> str:
    """Returns the output of a command. The demo reports a failure or a timeout without a traceback."""
    try:
        return programs.output(*command, timeout=seconds, env=environment, cwd=Path.cwd())
    except subprocess.TimeoutExpired:
        raise Failed(f"{' '.join(command)}: not done within {seconds} s") from None


def free_shift(*first_ports: int) -> int:
    """Returns a number that makes the ports of all nodes free when it is added to these."""
    for _ in range(SHIFT_TRIES_MAX):
        shift = random.randrange(SHIFT_MAX)
        if all(clusters.port_is_free(first + shift + node) for first in first_ports for node in range(NODES)):
            return shift
    raise Failed("no free ports")


class Runner(clusters.BootstrappedVaultDb):
    """A cluster with a thread that restarts its nodes. It calls `note(node, text)` for everything that happens to a node."""

    # The demo tells the user that the nodes run as these.
    kind = ""

    def __init__(self, binary: str, directory: str, note: Callable[[int, str], None], settings: dict[str, str] | None = None) -> None:
        super().__init__(binary, NODES, os.path.join(directory, "nodes"), settings, free_shift(self.client_port, self.peer_port))
        self.ports = [self.client_port + node for node in range(NODES)]
        self.note = note
        # This has the monotonic time and the node of each exit with RESTART_CODE.
        self.gave_up: list[tuple[float, int]] = []
        # This says why the demo cannot continue, if a node has failed in a way that a restart does not fix.
        self.broken: str | None = None
        # The lock guards the planned restarts of the subclass.
        self.lock = threading.Lock()
        self.stopped = threading.Event()
        self.restarter = threading.Thread(target=self.keep_restarting, name="restarter", daemon=True)

    def kill_for(self, nodes: Iterable[int], away_seconds: float, wiped: bool = False) -> None:
        """Sends SIGKILL. The nodes restart after this time, without their data if `wiped`."""
        raise NotImplementedError

    def restore(self) -> str:
        """After all nodes were killed for good, restores node0 from the archive and starts all. Returns what the command printed."""
        raise NotImplementedError

    def restart_due_nodes(self) -> None:
        raise NotImplementedError

    def start(self) -> None:
        super().start()
        self.restarter.start()

    def stop(self) -> None:
        self.stopped.set()
        if self.restarter.is_alive():
            self.restarter.join(timeout=clusters.START_SECONDS_MAX)
        super().stop()

    def keep_restarting(self) -> None:
        while not self.stopped.wait(POLL_SECONDS):
            self.restart_due_nodes()
