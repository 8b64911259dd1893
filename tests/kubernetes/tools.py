"""Where the programs under test are, and how tests run them and wait."""

import os
import pathlib
import subprocess
import tempfile

import clusters
import programs

VAULTDB = os.environ["TEST_VAULTDB"]
ETCD = os.environ["TEST_ETCD"]
PROGRAMS = pathlib.Path(os.environ["TEST_PROGRAMS"])
ROOT = pathlib.Path(__file__).parents[2]
# Enough for a debug build on a busy machine.
WAIT_SECONDS_MAX = 180
POLL_SECONDS = 0.2


def wait_until(what, check):
    """Returns the first result of `check` that is true."""
    return clusters.wait_until(what, WAIT_SECONDS_MAX, lambda: check() or None, POLL_SECONDS)


def run(*command, cwd=None, **variables):
    with tempfile.TemporaryDirectory(prefix="vaultdb-test.") as home:
        return subprocess.run(
            command, cwd=cwd or home, env=programs.environment(home) | variables, timeout=WAIT_SECONDS_MAX,
            stdin=subprocess.DEVNULL, capture_output=True, errors="backslashreplace", check=False,
        )


def output(*command, **options):
    """Of a command that must succeed."""
    done = run(*command, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout
