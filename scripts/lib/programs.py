"""Runs Kubernetes, Helm and Vault without the user's settings and credentials."""

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import clusters

# No update checks, no look-ups of cloud credentials, and no session bus, which a library in Vault would start.
QUIET = {"CHECKPOINT_DISABLE": "1", "AWS_EC2_METADATA_DISABLED": "true", "DBUS_SESSION_BUS_ADDRESS": "disabled:"}


def environment(home: Path) -> dict[str, str]:
    """Without a PATH in which they would find a kubelet, systemctl or modprobe."""
    return QUIET | {"HOME": str(home), "PATH": "/nonexistent"}


class Server:
    """A running program that appends its output to `log`."""

    def __init__(self, command: Sequence[str], log: Path, variables: Mapping[str, str] | None = None) -> None:
        self.command = command
        self.log = log
        self.variables = environment(log.parent) | dict(variables or {})
        self.process = self.spawn()

    def spawn(self) -> subprocess.Popen[bytes]:
        return clusters.spawn(self.command, self.log, self.variables, self.log.parent)

    def is_running(self) -> bool:
        return self.process.poll() is None

    def restart_if_exited(self) -> None:
        if not self.is_running():
            self.process = self.spawn()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def log_tail(self) -> str:
        return clusters.log_tail(self.log)
