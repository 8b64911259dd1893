"""Runs commands, by default without the user's settings and credentials."""

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import checks

# No update checks, no look-ups of cloud credentials, and no session bus, which a library in Vault would start.
QUIET = {"CHECKPOINT_DISABLE": "1", "AWS_EC2_METADATA_DISABLED": "true", "DBUS_SESSION_BUS_ADDRESS": "disabled:"}
# This is enough for pods with a debug build on a busy machine.
WAIT_SECONDS_MAX = 420
POLL_SECONDS = 0.5


def environment(home: Path) -> dict[str, str]:
    """Without a PATH in which Kubernetes would find a kubelet, systemctl or modprobe."""
    return QUIET | {"HOME": str(home), "PATH": "/nonexistent"}


def run(
    program: str | Path, *arguments: object, stdin: str = "", cwd: Path | None = None, timeout: float = WAIT_SECONDS_MAX,
    env: Mapping[str, str] | None = None, **variables: str,
) -> subprocess.CompletedProcess[str]:
    """`env` replaces the default environment, and `variables` add to it. The program is looked up in our own PATH."""
    command = [shutil.which(program) or str(program), *map(str, arguments)]
    with tempfile.TemporaryDirectory(prefix="vaultdb-test.") as home:
        env = dict(env or environment(Path(home))) | variables
        return subprocess.run(
            command, input=stdin, cwd=cwd or home, env=env, timeout=timeout, capture_output=True, errors="backslashreplace", check=False
        )


def succeeded(done: subprocess.CompletedProcess[str]) -> str:
    """Returns the output of a command that must have succeeded."""
    if done.returncode != 0:
        raise checks.Failed(f"{done.args}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def output(*command: Any, **options: Any) -> str:
    return succeeded(run(*command, **options))


def wait_until(what: str, check: Callable[[], Any]) -> Any:
    """Returns the first result of `check` that is true."""
    return checks.wait_until(what, WAIT_SECONDS_MAX, lambda: check() or None, POLL_SECONDS)
