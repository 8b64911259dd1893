"""Runs one node, as a process or in a container: starts it, waits for it, sends it signals, and keeps its log.

Tests, benchmarks and the demo start their nodes here, and also the servers beside them, such as a proxy. Only a process that was started
here gets a signal, and every wait has a limit.
"""

import os
import re
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

import checks
import docker_cli
import programs
from checks import Failed

CONTAINER_START_SECONDS_MAX = 60
CONTAINER_EXIT_SECONDS_MAX = 60
LOG_TAIL_BYTES = 3000
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
EMPTY_IMAGE = "vaultdb-empty"
EMPTY_TAR = "\0" * 1024
# A container sees these paths of the host, so it runs any binary that runs here.
SYSTEM_PATHS = ("/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/nsswitch.conf")

AnyNode = TypeVar("AnyNode", bound="Node")
AnyContainerNode = TypeVar("AnyContainerNode", bound="ContainerNode")


def log_tail(path: str | Path) -> str:
    with open(path, "rb") as log:
        log.seek(max(0, os.path.getsize(path) - LOG_TAIL_BYTES))
        return f"--- the end of {path}\n{log.read().decode(errors='replace')}"


class Node:
    """A process that appends its output to a log. A `with` block starts it, and kills it at the end."""

    def __init__(
        self, command: Sequence[str | Path], log: Path, variables: Mapping[str, str] | None = None, *,
        env: Mapping[str, str] | None = None, cwd: Path | None = None,
    ) -> None:
        """By default, the node runs in the folder of its log, without the user's settings and credentials.

        `env` replaces the default environment, and `variables` add to it.
        """
        self.command = command
        self.log = log
        self.name = log.stem
        self.env = dict(programs.environment(log.parent) if env is None else env)
        self.variables = dict(variables or {})
        self.cwd = cwd or log.parent
        self.process: subprocess.Popen[bytes] | None = None
        self.pid = 0
        # The output of the latest start begins at this offset in the log.
        self.log_start = 0

    def __enter__(self: AnyNode) -> AnyNode:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self: AnyNode) -> AnyNode:
        """Does not wait until the node is ready. A node that has exited can start again."""
        self.pid = self.spawn(self.command, self.env | self.variables)
        return self

    def spawn(self, command: Sequence[str | Path], env: Mapping[str, str]) -> int:
        assert not self.is_running(), f"{self.name} runs already"
        with self.log.open("ab") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env, cwd=self.cwd)
        return self.process.pid

    # Signals and the exit.

    def send_signal(self, number: signal.Signals) -> None:
        """Does nothing unless the node runs."""
        if self.process:
            self.process.send_signal(number)

    def kill(self, how: signal.Signals = signal.SIGKILL, seconds: float = programs.WAIT_SECONDS_MAX) -> None:
        """Sends the signal, and waits for the exit."""
        if self.process:
            self.send_signal(how)
            self.wait_exit(seconds)

    def wait_exit(self, seconds: float) -> int:
        """Returns the exit code."""
        assert self.process, f"{self.name} was never started"
        return self.process.wait(seconds)

    def exit_code(self) -> int | None:
        """Returns None unless the node has exited."""
        return self.process.poll() if self.process else None

    def is_running(self) -> bool:
        return self.process is not None and self.exit_code() is None

    def describe_exit(self) -> str:
        return f"{self.name} has exited with code {self.exit_code()}"

    def expect_running(self) -> None:
        if not self.is_running():
            raise Failed(self.describe_exit())

    # Waiting.

    def wait_until(self, what: str, seconds: float, check: Callable[[], Any], poll_seconds: float = checks.POLL_SECONDS) -> None:
        """Waits until `check` returns something true. Fails at once if the node exits first."""
        def is_done() -> bool:
            # The exit is read first, so that the check sees all that the node did before it.
            has_exited = not self.is_running()
            if check():
                return True
            if has_exited:
                raise Failed(f"{what}: {self.describe_exit()}")
            return False

        checks.wait_until(what, seconds, is_done, poll_seconds)

    def wait_for_output(self, text: str, seconds: float) -> None:
        self.wait_until(f"{self.name} logs {text!r}", seconds, lambda: text in self.output())

    # The log, and what the node uses.

    def output(self) -> str:
        """Returns what the node has printed since its latest start."""
        return self.log.read_bytes()[self.log_start:].decode(errors="replace")

    def log_tail(self) -> str:
        return log_tail(self.log)

    def memory_mib(self, field: str = "VmRSS") -> float:
        """`field` names a line of /proc/PID/status. The default is the resident memory, and VmHWM is its peak."""
        found = re.search(rf"^{field}:\s+(\d+) kB", self.read_proc("status"), re.MULTILINE)
        if not found:
            raise self.not_running()
        return int(found[1]) / 1024

    def cpu_seconds(self) -> float:
        """Returns the processor time since the start, in user and kernel mode."""
        # The name of the process comes first, in parentheses, and may contain spaces.
        user, kernel = self.read_proc("stat").rpartition(")")[2].split()[11:13]
        return (int(user) + int(kernel)) / TICKS_PER_SECOND

    def read_proc(self, file: str) -> str:
        try:
            return Path(f"/proc/{self.pid}/{file}").read_text()
        except OSError:
            raise self.not_running() from None

    def not_running(self) -> Failed:
        return Failed(f"{self.name} is not running\n{self.log_tail()}")


class ContainerNode(Node):
    """Runs in a Docker container with no swap and a memory limit, which includes the page cache.

    The container has the network of the host and the caller's user. It can write only to the folder of the log, so the data belongs there.
    All paths must be absolute. Each start creates a new container, and `kill` removes it.

    `process` is Docker's client, which writes the log and exits with the node's code. `pid` is that of the node itself.
    """

    def __init__(self, command: Sequence[str | Path], log: Path, variables: Mapping[str, str], memory_mib_max: int) -> None:
        super().__init__(command, log, variables, env=os.environ)
        self.memory_mib_max = memory_mib_max
        self.container: str | None = None
        if not docker_cli.call("images", "--quiet", EMPTY_IMAGE):
            docker_cli.call("import", "-", EMPTY_IMAGE, stdin=EMPTY_TAR)

    def start(self: AnyContainerNode) -> AnyContainerNode:
        assert not self.is_running(), f"{self.name} runs already"
        self.remove_container()
        self.pid = 0
        container = self.container = self.create_container()

        def state_once_started() -> Any:
            state = docker_cli.inspect(container)["State"]
            return None if state["Status"] == "created" else state

        try:
            self.spawn(["docker", "start", "--attach", container], self.env)
            state = checks.wait_until(f"the container of {self.name} starts", CONTAINER_START_SECONDS_MAX, state_once_started)
        except BaseException:
            self.remove_container()
            raise
        self.pid = state["Pid"]
        return self

    def create_container(self) -> str:
        readable = [path for path in (*SYSTEM_PATHS, self.command[0]) if os.path.exists(path)]
        flags = [
            "--network=host",
            f"--user={os.getuid()}:{os.getgid()}",
            f"--volume={self.cwd}:{self.cwd}",
            *(f"--volume={path}:{path}:ro" for path in readable),
            *(f"--env={name}={value}" for name, value in self.variables.items()),
        ]
        return docker_cli.create_limited(self.name, self.memory_mib_max, *flags, EMPTY_IMAGE, *map(str, self.command))

    def remove_container(self) -> None:
        if self.container:
            docker_cli.remove(self.container)
            self.container = None

    def send_signal(self, number: signal.Signals) -> None:
        if self.container:
            # Docker refuses the signal if the node has exited.
            docker_cli.call("kill", f"--signal={number.name}", self.container, check=False)

    def kill(self, how: signal.Signals = signal.SIGKILL, seconds: float = programs.WAIT_SECONDS_MAX) -> None:
        try:
            super().kill(how, seconds)
        finally:
            self.remove_container()

    def exit_code(self) -> int | None:
        if self.pid and not Path(f"/proc/{self.pid}").exists():
            # Docker's client exits a moment after the node.
            return self.wait_exit(CONTAINER_EXIT_SECONDS_MAX)
        return super().exit_code()

    def describe_exit(self) -> str:
        if self.container and docker_cli.inspect(self.container)["State"]["OOMKilled"]:
            return f"{self.name} has run out of memory"
        return super().describe_exit()
