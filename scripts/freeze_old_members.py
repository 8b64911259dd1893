#!/usr/bin/env -S python3 -B
"""Writes the members that tests/etcd upgrades from release 0.5.0 to tests/releases/0.5.0/, with that release's own binary.

Usage: scripts/freeze_old_members.py [BINARY]

Without BINARY, scripts/previous-release.sh builds it. Files that exist are kept. tests/releases/README.md describes them.
"""

import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "lib"))

import certified
import command_lines
import programs
from freeze_data import ROOT, WAIT_SECONDS_MAX, build, pack, write_json
from nodes import Node

VERSION = "0.5.0"
# These are the ports of tests/etcd/launcher.py.
CLIENT_PORT, PEER_PORT = 22379, 22380
SETTINGS = {"VAULTDB_WAL_SEGMENT_BYTES": "64KiB", "VAULTDB_BALLAST_BYTES": "0"}


class Members:
    """The data keeps their addresses. Each cluster has its own part of loopback, so that the tests can run at the same time."""

    def __init__(self, home: Path, etcd: Path, network: str, count: int, scheme: str) -> None:
        self.home = home
        self.etcd = etcd
        self.network = network
        self.scheme = scheme
        self.names = [f"m{number}" for number in range(count)]
        self.running: list[Node] = []

    def host(self, number: int) -> str:
        return f"{self.network}.{number + 1}"

    def url(self, number: int, port: int) -> str:
        return f"{self.scheme}://{self.host(number)}:{port}"

    def start(self, number: int, program: list[str | Path], *flags: str) -> None:
        name = self.names[number]
        own = command_lines.etcd(name, name, self.url(number, CLIENT_PORT), self.url(number, PEER_PORT))
        cluster = command_lines.initial_cluster({each: self.url(peer, PEER_PORT) for peer, each in enumerate(self.names)})
        self.running.append(Node([*program, *own, cluster, *flags], self.home / f"{name}.log", SETTINGS).start())

    def wait_ready(self) -> None:
        for member in self.running:
            member.wait_for_output("ready to serve client requests", WAIT_SECONDS_MAX)

    def ctl(self, line: str) -> None:
        tls = ["--cacert=ca.pem", "--cert=client.pem", "--key=client.key"] if self.scheme == "https" else []
        programs.output(self.etcd / "etcdctl", "--endpoints", self.url(0, CLIENT_PORT), *tls, *line.split(), cwd=self.home)

    def stop(self) -> None:
        while self.running:
            self.running.pop(0).kill(signal.SIGTERM)


@contextmanager
def freezing(target: Path, network: str, count: int, scheme: str) -> Iterator[Members]:
    etcd = Path(subprocess.check_output([ROOT / "scripts/etcd-release.sh"], text=True).strip())
    with tempfile.TemporaryDirectory() as directory:
        members = Members(Path(directory), etcd, network, count, scheme)
        try:
            yield members
        except Exception:
            print(*(member.log_tail() for member in members.running), sep="\n", file=sys.stderr)
            raise
        finally:
            members.stop()
        pack(members.home, members.names, target)
    write_json({"network": network}, target)


def freeze_beside_member(binary: Path, target: Path) -> None:
    """etcd sets the key `k` to 0. Then the release takes over, and sets it to 1."""
    with freezing(target, "127.86.69", 1, "http") as members:
        writers: list[list[str | Path]] = [[members.etcd / "etcd"], [binary, "etcd"]]
        for value, program in enumerate(writers):
            members.start(0, program)
            members.wait_ready()
            members.ctl(f"put k {value}")
            members.stop()


def freeze_unfit_peer(binary: Path, target: Path) -> None:
    """The peer certificate of m1 is not for clients, and lacks the address that it calls from. The user ada may write to app/."""
    with freezing(target, "127.86.70", 2, "https") as members:
        certificates = certified.Certificates(members.home, map(members.host, (0, 1)), certified.P256)
        certificates.issue("peer", "/CN=peer", "extendedKeyUsage=serverAuth,clientAuth")
        certificates.names = f"IP:{members.host(1)}"
        certificates.issue("worker", "/CN=worker", "extendedKeyUsage=serverAuth")
        tls = command_lines.etcd_tls("peer.pem", "peer.key", "ca.pem")
        members.start(0, [binary, "etcd"], *tls)
        members.start(1, [binary, "etcd"], *tls, "--peer-cert-file=worker.pem", "--peer-key-file=worker.key")
        members.wait_ready()
        for line in [
            "user add root:secret", "user add ada:horse", "role add app", "role grant-permission app readwrite app/ --prefix",
            "user grant-role ada app", "auth enable",
        ]:
            members.ctl(line)


def main() -> None:
    args = sys.argv[1:]
    if len(args) > 1 or any(arg.startswith("-") for arg in args):
        raise SystemExit(__doc__)
    binary = Path(args[0]).resolve() if args else build(VERSION)
    for name, freeze in [("etcd-beside-member", freeze_beside_member), ("etcd-unfit-peer", freeze_unfit_peer)]:
        target = ROOT / "tests/releases" / VERSION / name
        if not target.with_suffix(".json").exists():
            freeze(binary, target)


if __name__ == "__main__":
    main()
