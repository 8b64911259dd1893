"""Starts members with etcd's flags, as the programs that install etcd do. Each member has a loopback address of its own."""

import contextlib
import json
import os
import pathlib
import signal
import socket
import subprocess
from typing import Any

import certified
import clusters
import programs

import servers

ETCD = str(servers.ETCD_RELEASE / "etcd")
ETCDUTL = str(servers.ETCD_RELEASE / "etcdutl")
CLIENT, PEER, METRICS = 22379, 22380, 22381
USAGES = {"peer": "serverAuth,clientAuth", "root": "clientAuth", "ada": "clientAuth"}


def host(number: int) -> str:
    return f"127.{100 + os.getpid() // 256 % 100}.{os.getpid() % 256}.{number + 1}"


class Launcher:
    def __init__(self, home: pathlib.Path) -> None:
        self.home, self.scheme = home, "http"
        self.running: dict[int, programs.Server] = {}
        self.binary = home / "etcd"
        self.binary.symlink_to(servers.VAULTDB)

    def use_tls(self) -> None:
        """One authority issues the certificates of servers, peers and clients. `stranger` is from another one."""
        self.scheme = "https"
        certificates = certified.Certificates(self.home, map(host, range(4)), certified.P256)
        certificates.create("stranger", "/CN=stranger")
        for name, usage in USAGES.items():
            certificates.issue(name, f"/CN={name}", f"extendedKeyUsage={usage}")

    def url(self, number: int, port: int = CLIENT) -> str:
        return f"{self.scheme}://{host(number)}:{port}"

    def cluster(self, *numbers: int) -> str:
        return "--initial-cluster=" + ",".join(f"m{number}={self.url(number, PEER)}" for number in numbers)

    def flags(self, number: int) -> list[str]:
        client, peer = self.url(number), self.url(number, PEER)
        flags = {
            "name": f"m{number}", "data-dir": f"m{number}", "listen-client-urls": client, "advertise-client-urls": client,
            "listen-peer-urls": peer, "initial-advertise-peer-urls": peer, "listen-metrics-urls": f"http://{host(number)}:{METRICS}",
        }
        for side in ("", "peer-") if self.scheme == "https" else ():
            files = {"cert-file": "peer.pem", "key-file": "peer.key", "trusted-ca-file": "ca.pem", "client-cert-auth": "true"}
            flags |= {side + name: value for name, value in files.items()}
        return [f"--{name}={value}" for name, value in flags.items()]

    def spawn(self, number: int, command: list[str], **variables: str) -> None:
        (self.home / f"m{number}.log").write_text("")
        self.running[number] = programs.Server(command, self.home / f"m{number}.log", variables)

    def start(self, number: int, *flags: str, binary: str = "") -> None:
        self.spawn(number, [binary or str(self.binary), *self.flags(number), *flags])

    def start_all(self, numbers: list[int], *flags: str, binary: str = "") -> None:
        for number in numbers:
            self.start(number, *flags, binary=binary)
        self.wait_ready(*numbers)

    def log(self, number: int) -> str:
        return (self.home / f"m{number}.log").read_text()

    def wait_for_line(self, number: int, text: str) -> None:
        self.running[number].wait_until(f"m{number} logs {text!r}", servers.WAIT_SECONDS_MAX, lambda: text in self.log(number))

    def wait_ready(self, *numbers: int) -> None:
        for number in numbers:
            self.wait_for_line(number, "ready to serve client requests")

    def wait_for_voters(self, *numbers: int) -> None:
        for number in numbers:
            def votes(number: int = number) -> bool:
                return not self.json(number, "endpoint status")[0]["Status"].get("isLearner")

            clusters.wait_until(f"m{number} votes", servers.WAIT_SECONDS_MAX, votes)

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.running[number].kill(signal.SIGTERM)

    def exit_code(self, number: int) -> int:
        return self.running[number].process.wait(servers.WAIT_SECONDS_MAX)

    def refusal(self, number: int, *flags: str) -> str:
        self.start(number, *flags)
        assert self.exit_code(number) != 0
        return self.log(number)

    def run(self, number: int, line: str, certificate: str = "root") -> subprocess.CompletedProcess[str]:
        tls = ["--cacert=ca.pem"] + ([f"--cert={certificate}.pem", f"--key={certificate}.key"] if certificate else [])
        flags = ["--endpoints", self.url(number), *(tls if self.scheme == "https" else [])]
        return servers.run(servers.ETCDCTL, *flags, *line.split(), cwd=self.home)

    def ctl(self, number: int, line: str, certificate: str = "root") -> str:
        return programs.succeeded(self.run(number, line, certificate))

    def insist(self, number: int, line: str) -> None:
        clusters.wait_until(line, servers.WAIT_SECONDS_MAX, lambda: self.run(number, line).returncode == 0, 0.2)

    def error(self, number: int, line: str, certificate: str = "root") -> str:
        done = self.run(number, line, certificate)
        assert done.returncode != 0, f"{line}\n{done.stdout}"
        return done.stderr

    def json(self, number: int, line: str) -> Any:
        return json.loads(self.ctl(number, f"{line} -w json"))

    def members(self, number: int) -> dict[str, Any]:
        """By their first peer URL."""
        return {member["peerURLs"][0]: member for member in self.json(number, "member list")["members"]}

    def listening(self, number: int) -> set[str]:
        process = pathlib.Path(f"/proc/{self.running[number].process.pid}")
        sockets = set()
        for descriptor in (process / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                sockets.add(str(descriptor.readlink()))
        rows = [line.split() for line in (process / "net/tcp").read_text().splitlines()[1:]]
        own = [row[1].split(":") for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets]
        return {f"{socket.inet_ntoa(bytes.fromhex(ip)[::-1])}:{int(port, 16)}" for ip, port in own}
