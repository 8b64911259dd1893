"""Where the programs under test are, and how tests run them and wait."""

import os
import pathlib
import subprocess
from collections.abc import Callable
from typing import Any

import clusters

VAULTDB = pathlib.Path(os.environ["TEST_VAULTDB"])
PROGRAMS = pathlib.Path(os.environ["TEST_PROGRAMS"])
KUBELET = pathlib.Path(os.environ["TEST_KUBELET"])
ETCD = pathlib.Path(os.environ["TEST_ETCD"])
SEAWEEDFS = pathlib.Path(os.environ["TEST_SEAWEEDFS"])
CNI = pathlib.Path(os.environ["TEST_CNI"]).parent / "lib/cni"
HERE = pathlib.Path(__file__).parent
ROOT = HERE.parents[1]
# Enough for a debug build on a busy machine.
WAIT_SECONDS_MAX = 420
POLL_SECONDS = 1


def wait_until(what: str, check: Callable[[], Any]) -> Any:
    """Returns the first result of `check` that is true."""
    return clusters.wait_until(what, WAIT_SECONDS_MAX, lambda: check() or None, POLL_SECONDS)


def run(*command: Any, stdin: str = "", **options: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        list(map(str, command)), input=stdin, capture_output=True, errors="backslashreplace", timeout=WAIT_SECONDS_MAX, check=False,
        **options,
    )


def succeeded(done: subprocess.CompletedProcess[str]) -> str:
    """Returns its output."""
    assert done.returncode == 0, f"{done.args}\n{done.stdout}{done.stderr}"
    return done.stdout


def output(*command: Any) -> str:
    return succeeded(run(*command))
