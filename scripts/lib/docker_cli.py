"""Runs Docker's command line, each call with a time limit. A module named `docker` would hide the one that docker-compose imports."""

import json
import subprocess
import uuid
from typing import Any

from checks import Failed

COMMAND_SECONDS_MAX = 300
LOG_TAIL_LINES = 30


def call(*arguments: str, stdin: str = "", check: bool = True, stderr: int | None = subprocess.PIPE) -> str:
    """Returns what the command printed. With `check`, it must succeed."""
    try:
        done = subprocess.run(
            ["docker", *arguments], input=stdin, stdout=subprocess.PIPE, stderr=stderr, text=True, timeout=COMMAND_SECONDS_MAX, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failed(f"docker {arguments[0]}: {error}") from None
    if check and done.returncode != 0:
        raise Failed(f"docker {arguments[0]}: exit code {done.returncode}: {(done.stderr or done.stdout).strip()}")
    return done.stdout.strip()


def create_limited(purpose: str, memory_mib: int, *arguments: str) -> str:
    """Creates a container with a memory limit and no swap. Returns its name, which is unique."""
    name = f"vaultdb-{purpose}-{uuid.uuid4().hex[:12]}"
    call("create", f"--name={name}", f"--memory={memory_mib}m", f"--memory-swap={memory_mib}m", *arguments)
    return name


def inspect(container: str) -> Any:
    return json.loads(call("inspect", container))[0]


def log_tail(container: str) -> str:
    return call("logs", f"--tail={LOG_TAIL_LINES}", container, check=False, stderr=subprocess.STDOUT)


def remove(container: str) -> None:
    """Sends SIGKILL, and also removes the volumes that have no name."""
    call("rm", "--force", "--volumes", container)
