"""Starts members with etcd's flags, as the programs that install etcd do. Each member has a loopback address of its own."""

import contextlib
import json
import os
import pathlib
import socket
import subprocess
from collections.abc import Iterator
from typing import Any

import clusters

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
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.binary = home / "etcd"
        self.binary.symlink_to(servers.VAULTDB)

    def use_tls(self) -> None:
        """One authority issues the certificates of servers, peers and clients. `stranger` is from another one."""
        self.scheme = "https"
        # etcd also checks the address from which a peer calls.
        names = ",".join(f"IP:{address}" for address in ["127.0.0.1", *map(host, range(4))])
        self.issue("ca")
        self.issue("stranger")
        for name, usage in USAGES.items():
            extensions = ["basicConstraints=CA:FALSE", f"extendedKeyUsage={usage}", f"subjectAltName={names}"]
            self.issue(name, "-CA", "ca.pem", "-CAkey", "ca.key", *(f"-addext={line}" for line in extensions))

    def issue(self, name: str, *flags: str) -> None:
        create = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        servers.output("openssl", *create.split(), *flags, cwd=self.home)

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
        self.running[number] = clusters.spawn(command, self.home / f"m{number}.log", os.environ | variables, self.home)

    def start(self, number: int, *flags: str, binary: str = "") -> None:
        self.spawn(number, [binary or str(self.binary), *self.flags(number), *flags])

    def start_all(self, numbers: list[int], *flags: str, binary: str = "") -> None:
        for number in numbers:
            self.start(number, *flags, binary=binary)
        self.wait_ready(*numbers)

    def log(self, number: int) -> str:
        return (self.home / f"m{number}.log").read_text()

    def wait_for_line(self, number: int, text: str) -> None:
        def is_logged() -> bool:
            has_ended = self.running[number].poll() is not None
            assert text in self.log(number) or not has_ended, f"m{number} has ended"
            return text in self.log(number)

        clusters.wait_until(f"m{number} logs {text!r}", servers.WAIT_SECONDS_MAX, is_logged)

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
            self.running[number].terminate()
            self.exit_code(number)

    def exit_code(self, number: int) -> int:
        return self.running[number].wait(servers.WAIT_SECONDS_MAX)

    def refusal(self, number: int, *flags: str) -> str:
        self.start(number, *flags)
        assert self.exit_code(number) != 0
        return self.log(number)

    def run(self, number: int, line: str, certificate: str = "root") -> subprocess.CompletedProcess[str]:
        tls = ["--cacert=ca.pem"] + ([f"--cert={certificate}.pem", f"--key={certificate}.key"] if certificate else [])
        flags = ["--endpoints", self.url(number), *(tls if self.scheme == "https" else [])]
        return servers.run(servers.ETCDCTL, *flags, *line.split(), cwd=self.home)

    def ctl(self, number: int, line: str, certificate: str = "root") -> str:
        done = self.run(number, line, certificate)
        assert done.returncode == 0, f"{line}\n{done.stderr}"
        return done.stdout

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
        process = pathlib.Path(f"/proc/{self.running[number].pid}")
        sockets = set()
        for descriptor in (process / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                sockets.add(str(descriptor.readlink()))
        rows = [line.split() for line in (process / "net/tcp").read_text().splitlines()[1:]]
        own = [row[1].split(":") for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets]
        return {f"{socket.inet_ntoa(bytes.fromhex(ip)[::-1])}:{int(port, 16)}" for ip, port in own}


@contextlib.contextmanager
def launch(home: pathlib.Path) -> Iterator[Launcher]:
    launcher = Launcher(home)
    try:
        yield launcher
    finally:
        for number, process in launcher.running.items():
            process.kill()
            process.wait()
            print(clusters.log_tail(home / f"m{number}.log"))
