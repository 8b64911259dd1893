"""Runs one test in a process of its own, because several panic when they fail."""

import enum
import os
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from build import HERE, Test

# The test reaches no other host. When it ends, the kernel kills its nodes and frees their data.
ISOLATED = [
    HERE.parent.parent / "scripts/own-network.sh",
    *("unshare", "--pid", "--fork", "--kill-child", "--mount-proc"),
    *("sh", "-c", 'mount -t tmpfs -o size=4g tmpfs "$TMPDIR" && exec "$@"', "sh"),
]


class Outcome(enum.Enum):
    PASSED = enum.auto()
    FAILED = enum.auto()
    # Also a test that passes without a node, because it says nothing about VaultDB.
    SKIPPED = enum.auto()
    CRASHED = enum.auto()


@dataclass(frozen=True)
class Attempt:
    outcome: Outcome
    # Has the output of the test and of its nodes.
    logs: Path

    def excerpt(self) -> str:
        """After a panic or a timeout, the reason comes before the stacks."""
        parts = []
        for file in sorted(self.logs.iterdir()):
            text = re.split(r"(?m)^goroutine \d+ ", file.read_text(errors="replace"))[0]
            lines = [line for line in text.splitlines() if not re.match(r"=== |\s*--- PASS", line)]
            parts += [f"-- {file}", *(line[:300] for line in lines[-40 if file.name == "output" else -8 :])]
        return "\n".join(parts)


def isolated(command: list[str | Path], folder: Path, output: Path, variables: dict[str, str], seconds_max: int) -> bool:
    with tempfile.TemporaryDirectory() as data, open(output, "w") as file:
        variables = variables | {"PATH": os.environ["PATH"], "TMPDIR": data, "HOME": data}
        try:
            ended = subprocess.run([*ISOLATED, *command], cwd=folder, env=variables, stdout=file, stderr=file, timeout=seconds_max)
        except subprocess.TimeoutExpired:
            return False
        return ended.returncode == 0


def attempt(test: Test, vaultdb: Path, logs: Path, store: str = "vaultdb") -> Attempt:
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    command = [test.program, "-test.v", f"-test.run=^{test.function}$", f"-test.timeout={test.seconds_max}s"]
    variables = {"TEST_VAULTDB": str(vaultdb), "TEST_LOGS": str(logs), "TEST_STORE": store}
    succeeded = isolated(command, test.folder, logs / "output", variables, test.seconds_max + 30)
    node_logs = list(logs.glob("*.log"))
    if (logs / "crashed").exists() or any(b" panicked at " in log.read_bytes() for log in node_logs):
        return Attempt(Outcome.CRASHED, logs)
    result = re.search(rf"--- (PASS|SKIP): {test.function} ", (logs / "output").read_text(errors="replace"))
    if not succeeded or not result:
        return Attempt(Outcome.FAILED, logs)
    return Attempt(Outcome.PASSED if result[1] == "PASS" and node_logs else Outcome.SKIPPED, logs)
