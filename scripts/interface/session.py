"""Runs the steps of one file against one binary, in a directory of its own. steps/README.md describes them."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from string import Template

import checks
import command_lines
from answers import TIMEOUT_SECONDS, Answer, Request, of_json_lines, over_grpc, over_http, protobuf
from facts import Fact, parse_facts, words
from nodes import Node

NODES = ("n0", "n1", "n2")
METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS")
POLL_SECONDS = 0.02
# The ports lie below the kernel's range for outgoing connections.
FIRST_PORT = 13_000
# This matches a flag in a help text, with its value if it has one, and its aliases.
FLAG = re.compile(r"^ +(?:(-\w), )?(--[\w-]+)(\[?[ =]<| \[<)?|\[alias(?:es)?: (--[\w-]+)", re.MULTILINE)


def until(is_done: Callable[[Answer], bool], attempt: Callable[[], Answer], seconds: float = TIMEOUT_SECONDS) -> Answer:
    """Returns the first result for which `is_done` holds, or the last one when the time is up."""
    deadline = time.monotonic() + seconds
    while not is_done(answer := attempt()) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    return answer


class Session:
    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        self.nodes: dict[str, Node] = {}
        # No other thread or process uses this loopback address, so its ports are free.
        host = socket.inet_ntoa((127 << 24 | 1 << 23 | threading.get_native_id()).to_bytes(4, "big"))
        names = ["closed", *(node + port for node in NODES for port in ("", "_raft", "_etcd"))]
        self.variables = {name: f"{host}:{FIRST_PORT + number}" for number, name in enumerate(names)}
        self.variables |= {"long_key": "k" * 5_000, "large_value": "v" * 2_000, "many_pairs": json.dumps(dict.fromkeys(range(300), ""))}
        # The address `closed` refuses connections: this socket holds its port, and does not listen.
        self.closed = socket.socket()
        self.closed.bind((host, FIRST_PORT))

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill()
        self.closed.close()

    def run(self, step: str) -> Answer:
        action, *clauses = step.split(" ; ")
        options = dict(clause.split(" ", 1) for clause in clauses)
        arguments = [Template(word).safe_substitute(self.variables) for word in shlex.split(action)]
        awaited = parse_facts(options.get("until", ""))
        answer = until(lambda answer: awaited <= answer.facts, lambda: self._act(arguments, options))
        for assignment in options.get("save", "").split():
            name, path = assignment.split("=")
            value = answer.value
            for part in filter(None, path.split(".")):
                value = value[int(part) if part.isdigit() else part]
            self.variables[name] = str(value)
        return answer

    def _act(self, arguments: list[str], options: dict[str, str]) -> Answer:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("VAULTDB_", "ETCD_"))}
        while "=" in arguments[0]:
            name, _, environment[name] = arguments[0].partition("=")
            arguments = arguments[1:]
        match arguments:
            case [method, target, *rest] if method in METHODS:
                body = rest.pop().encode("latin-1") if rest and not re.match(r"[\w-]+: ", rest[-1]) else None
                request = self._request(options, method, target, dict(header.split(": ", 1) for header in rest), body)
                return over_http(request, int(options["first"]) if "first" in options else None)
            case ["grpc", target, *fields]:
                # curl may lose a refusal that arrives before it has sent the whole request.
                request = self._request(options, "POST", target, {}, protobuf(fields))
                return until(lambda answer: bool(answer.facts), lambda: over_grpc(request, "first" in options, self.directory))
            case ["vaultdb", *rest]:
                return _of_command(self._execute(rest, environment))
            case ["flags"]:
                return Answer(set(self._flags([], environment)))
            case ["set", *assignments]:
                return self._settings(assignments, environment)
            case ["write", name, text]:
                (self.directory / name).write_text(text.replace("\\n", "\n") + "\n")
                return Answer(set())
            case ["start", name, *flags]:
                own = command_lines.native(name, self.variables[name], self.variables[f"{name}_raft"])
                return self._start(name, {"at": name} | options, [*own, *flags], environment)
            case ["etcd", name, *flags]:
                client, peer = (f"http://{self.variables[name + port]}" for port in ("_etcd", "_raft"))
                environment |= {"ETCD_LISTEN_CLIENT_URLS": client, "ETCD_ADVERTISE_CLIENT_URLS": client}
                environment |= {"ETCD_LISTEN_PEER_URLS": peer, "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer}
                return self._start(name, {"at": f"{name}_etcd"} | options, ["etcd", "--name", name, *flags], environment)
            case ["stop" | "wait" as verb, name]:
                if verb == "stop":
                    self.nodes[name].send_signal(signal.SIGTERM)
                return Answer(words(f"exit={self.nodes[name].wait_exit(TIMEOUT_SECONDS)}"))
        raise ValueError(f"not a step: {arguments}")

    def _request(self, options: dict[str, str], method: str, target: str, headers: dict[str, str], body: bytes | None) -> Request:
        port = options.get("at", "n0")
        authority = self.directory / port.partition("_")[0] / "ca.pem"
        return Request(self.variables[port], method, target, headers, body, authority if authority.exists() else None)

    def _execute(self, arguments: list[str], environment: dict[str, str]) -> subprocess.CompletedProcess[bytes]:
        command = [str(self.binary), *arguments]
        return subprocess.run(
            command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_SECONDS
        )

    def _start(self, name: str, options: dict[str, str], arguments: list[str], environment: dict[str, str]) -> Answer:
        assert name not in self.nodes or not self.nodes[name].is_running(), f"{name} runs already"

        def is_ready() -> bool:
            try:
                return words("200") <= over_http(self._request(options, "GET", options.get("probe", "/readyz"), {}, None), None).facts
            except OSError:
                return False

        node = self.nodes[name] = Node([self.binary, *arguments], self.directory / f"{name}.log", env=environment).start()
        checks.wait_until(f"{name} is ready", TIMEOUT_SECONDS, lambda: not node.is_running() or is_ready(), POLL_SECONDS)
        code = node.exit_code()
        return Answer(words("ready" if code is None else f"exit={code}"))

    def _flags(self, command: list[str], environment: dict[str, str]) -> Iterator[Fact]:
        """Yields the flags of a command and its subcommands.

        A flag that takes a value ends with `=`. One that may take a value appears in both forms.
        """
        text = self._execute([*command, "--help"], environment).stdout.decode()
        if not command:
            text += self._execute(["help", "node"], environment).stdout.decode()
        group = " ".join(["vaultdb", *command])
        for short, long, value, alias in FLAG.findall(text):
            endings = {" <": ["="], " [<": ["", "="]}.get(value, [""])
            yield from ((group, flag + ending) for flag in (short, long, alias) if flag for ending in endings)
        for name in _subcommands(text, command):
            yield from self._flags([*command, name], environment)

    def _settings(self, assignments: list[str], environment: dict[str, str]) -> Answer:
        """Reports whether a node accepts these values in a file, and in variables.

        A node checks its flags last. So if it complains about an invalid flag, it has accepted the values, and does not start.
        """
        (self.directory / "settings.toml").write_text("\n".join(assignments))
        variables = {}
        for key, _, value in (assignment.partition(" = ") for assignment in assignments):
            variables[f"VAULTDB_{key.upper()}"] = ",".join(json.loads(value)) if value.startswith("[") else value.strip('"')

        def accepts(flags: list[str], added: dict[str, str]) -> bool:
            return b"flag --raddr" in self._execute([*flags, "--raddr", "invalid"], environment | added).stderr

        in_file = ["file"] if accepts(["--config", "settings.toml"], {}) else []
        return Answer(words(*in_file, *(variables if accepts([], variables) else [])))


def _subcommands(help_text: str, command: list[str]) -> list[str]:
    """The overview has a line for each group of commands. The help of a command has one for each subcommand."""
    listed = "".join(re.findall(r"^Commands:\n((?: .*\n)+)", help_text, re.MULTILINE))
    if not command:
        return re.findall(r"\w+\b(?!:)", listed)
    return [name for name in re.findall(r"^  (\w+)", listed, re.MULTILINE) if name != "help"]


def _of_command(ended: subprocess.CompletedProcess[bytes]) -> Answer:
    """Returns the facts of a command's output. In plain text, scripts can rely only on the labels of lines like `revision: 7`."""
    text = ended.stdout.decode(errors="replace")
    if text.startswith(("{", "[")):
        answer = of_json_lines(text)
    else:
        answer = Answer(words(*re.findall(r"^([a-z_]+:) ", text, re.MULTILINE), *(["stdout"] if text else [])), text.strip())
    answer.facts |= words(f"exit={ended.returncode}")
    answer.stderr = ended.stderr.decode(errors="replace")
    return answer
