"""Starts members with etcd's flags, as the programs that install etcd do. Each member has a loopback address of its own."""

import base64
import contextlib
import http.client
import json
import os
import pathlib
import shutil
import signal
import socket
import ssl
import subprocess
from collections.abc import Callable
from typing import Any

import certified
import checks
import command_lines
import programs
from endpoint import Endpoint
from nodes import Node

import servers

ETCD = str(servers.ETCD_RELEASE / "etcd")
ETCDUTL = str(servers.ETCD_RELEASE / "etcdutl")
CLIENT, PEER, METRICS, HTTP = 22379, 22380, 22381, 22382
EXISTING = command_lines.EXISTING
USAGES = {"peer": "serverAuth,clientAuth", "root": "clientAuth", "ada": "clientAuth"}
RELEASES = pathlib.Path(__file__).parents[1] / "releases"
# Each process has its own part of loopback.
NETWORK = f"127.{100 + os.getpid() // 256 % 100}.{os.getpid() % 256}"


def host(number: int, network: str = NETWORK) -> str:
    return f"{network}.{number + 1}"


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Launcher:
    def __init__(self, home: pathlib.Path) -> None:
        self.home, self.scheme = home, "http"
        self.running: dict[int, Node] = {}
        self.variables = {"VAULTDB_BALLAST_BYTES": "1MiB"}
        self.has_http = False
        self.binary = home / "etcd"
        self.binary.symlink_to(servers.VAULTDB)
        self.network = NETWORK
        self.locks = contextlib.ExitStack()

    def host(self, number: int) -> str:
        return host(number, self.network)

    def use_tls(self) -> None:
        """One authority issues the certificates of servers, peers and clients. `stranger` is from another one."""
        self.scheme = "https"
        certificates = certified.Certificates(self.home, map(self.host, range(4)), certified.P256)
        certificates.create("stranger", "/CN=stranger")
        for name, usage in USAGES.items():
            certificates.issue(name, f"/CN={name}", f"extendedKeyUsage={usage}")

    def url(self, number: int, port: int = CLIENT) -> str:
        return f"{self.scheme}://{self.host(number)}:{port}"

    def cluster(self, *numbers: int) -> str:
        return command_lines.initial_cluster({f"m{number}": self.url(number, PEER) for number in numbers})

    def flags(self, number: int) -> list[str]:
        own = command_lines.etcd(f"m{number}", f"m{number}", self.url(number), self.url(number, PEER))
        tls = command_lines.etcd_tls("peer.pem", "peer.key", "ca.pem") if self.scheme == "https" else []
        return [*own, f"--listen-metrics-urls=http://{self.host(number)}:{METRICS}", *tls]

    def spawn(self, number: int, command: list[str], **variables: str) -> None:
        variables |= {"VAULTDB_HADDR": f"{self.host(number)}:{HTTP}"} if self.has_http else {}
        self.running[number] = Node(command, self.home / f"m{number}.log", self.variables | variables).start()

    def start(self, number: int, *flags: str, binary: str = "") -> None:
        self.spawn(number, [binary or str(self.binary), *self.flags(number), *flags])

    def start_all(self, numbers: list[int], *flags: str, binary: str = "") -> None:
        for number in numbers:
            self.start(number, *flags, binary=binary)
        self.wait_ready(*numbers)

    def unpack(self, name: str) -> None:
        """Creates the directories of members that a release has written. They keep their addresses, as in a real upgrade."""
        self.network = json.loads((RELEASES / f"{name}.json").read_text())["network"]
        self.wait_until("no other test uses these addresses", self.lock_addresses)
        servers.output("tar", "--no-same-owner", "-xmzf", RELEASES / f"{name}.tar.gz", cwd=self.home)
        if self.scheme == "https":
            self.use_tls()

    def lock_addresses(self) -> bool:
        """Members do not use the UDP port of their address, so that serves as a lock."""
        lock = self.locks.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        try:
            lock.bind((self.host(0), PEER))
        except OSError:
            lock.close()
            return False
        return True

    def restore(self, number: int, snapshot: str, *flags: str) -> None:
        shutil.rmtree(self.home / f"m{number}/member", ignore_errors=True)
        member = [f"--data-dir=m{number}", f"--name=m{number}", f"--initial-advertise-peer-urls={self.url(number, PEER)}"]
        servers.output(ETCDUTL, "snapshot", "restore", snapshot, *member, *flags, cwd=self.home)

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        checks.wait_until(what, servers.WAIT_SECONDS_MAX, condition, 0.1)

    def probe(self, number: int) -> str:
        """The answer of /readyz, or nothing."""
        try:
            return Endpoint(self.host(number), METRICS, servers.WAIT_SECONDS_MAX).request("GET", "/readyz")[1].decode()
        except (OSError, http.client.HTTPException):
            return ""

    def wait_for_probe(self, number: int, text: str) -> str:
        """Returns the answer. The log must say the same."""
        answers: list[str] = []

        def says_it() -> bool:
            answers.append(self.probe(number))
            return text in answers[-1] and text in self.log(number)

        self.wait_until(f"m{number} says {text!r}", says_it)
        return answers[-1]

    def log(self, number: int) -> str:
        """Returns what the member has printed since its latest start."""
        return self.running[number].output()

    def wait_for_line(self, number: int, text: str) -> None:
        self.running[number].wait_for_output(text, servers.WAIT_SECONDS_MAX)

    def wait_ready(self, *numbers: int) -> None:
        for number in numbers:
            self.wait_for_line(number, "ready to serve client requests")

    def wait_for_voters(self, *numbers: int) -> None:
        for number in numbers:
            def votes(number: int = number) -> bool:
                return not self.json(number, "endpoint status")[0]["Status"].get("isLearner")

            checks.wait_until(f"m{number} votes", servers.WAIT_SECONDS_MAX, votes)

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.running[number].kill(signal.SIGTERM)

    def exit_code(self, number: int) -> int:
        return self.running[number].wait_exit(servers.WAIT_SECONDS_MAX)

    def refusal(self, number: int, *flags: str, binary: str = "") -> str:
        self.start(number, *flags, binary=binary)
        assert self.exit_code(number) != 0
        return self.log(number)

    def run(self, number: int, line: str, certificate: str = "root") -> subprocess.CompletedProcess[str]:
        tls = ["--cacert=ca.pem"] + ([f"--cert={certificate}.pem", f"--key={certificate}.key"] if certificate else [])
        flags = ["--endpoints", self.url(number), *(tls if self.scheme == "https" else [])]
        return servers.run(servers.ETCDCTL, *flags, *line.split(), cwd=self.home)

    def ctl(self, number: int, line: str, certificate: str = "root") -> str:
        return programs.succeeded(self.run(number, line, certificate))

    def enable_auth(self) -> None:
        """The user ada may read and write app/."""
        for line in [
            "user add root:secret", "user add ada:horse", "role add app", "role grant-permission app readwrite app/ --prefix",
            "user grant-role ada app", "auth enable",
        ]:
            self.ctl(0, line)

    def tls(self, certificate: str = "root") -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.home / "ca.pem")
        if certificate:
            context.load_cert_chain(self.home / f"{certificate}.pem", self.home / f"{certificate}.key")
        return context

    def request(
        self, number: int, path: str, body: object = None, port: int = CLIENT, tls: ssl.SSLContext | None = None, **headers: str
    ) -> tuple[int, str]:
        """The status is 0 if there is no answer."""
        endpoint = Endpoint(self.host(number), port, servers.WAIT_SECONDS_MAX, tls, headers)
        try:
            status, answer = endpoint.request("GET", path) if body is None else endpoint.request("POST", path, json.dumps(body))
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)
        return status, answer.decode()

    def call(self, number: int, method: str, token: str = "", **body: object) -> Any:
        """A call of the JSON gateway that must succeed."""
        status, answer = self.request(number, f"/v3/{method}", body, **({"Authorization": token} if token else {}))
        assert status == 200, f"{method}: {answer}"
        return json.loads(answer)

    def rehearse(self, number: int, *flags: str, **variables: str) -> subprocess.CompletedProcess[str]:
        scratch = self.home / "scratch"
        scratch.mkdir(exist_ok=True)
        arguments = ["--dry-run", *self.flags(number), *flags]
        done = servers.run(self.binary, *arguments, cwd=self.home, TMPDIR=str(scratch), **self.variables | variables)
        assert not any(scratch.iterdir())
        assert done.stdout.endswith({0: "Result: go\n", 1: "Result: no go\n"}.get(done.returncode, "?")), done.stdout + done.stderr
        return done

    def insist(self, number: int, line: str) -> None:
        checks.wait_until(line, servers.WAIT_SECONDS_MAX, lambda: self.run(number, line).returncode == 0, 0.2)

    def error(self, number: int, line: str, certificate: str = "root") -> str:
        done = self.run(number, line, certificate)
        assert done.returncode != 0, f"{line}\n{done.stdout}"
        return done.stderr

    def json(self, number: int, line: str) -> Any:
        return json.loads(self.ctl(number, f"{line} -w json"))

    def members(self, number: int) -> dict[str, Any]:
        """By their first peer URL."""
        return {member["peerURLs"][0]: member for member in self.json(number, "member list")["members"]}

    def id_of(self, number: int, asked: int) -> str:
        return f"{self.members(asked)[self.url(number, PEER)]['ID']:x}"

    def listening(self, number: int) -> set[str]:
        process = pathlib.Path(f"/proc/{self.running[number].pid}")
        sockets = set()
        for descriptor in (process / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                sockets.add(str(descriptor.readlink()))
        rows = [line.split() for line in (process / "net/tcp").read_text().splitlines()[1:]]
        own = [row[1].split(":") for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets]
        return {f"{socket.inet_ntoa(bytes.fromhex(ip)[::-1])}:{int(port, 16)}" for ip, port in own}
