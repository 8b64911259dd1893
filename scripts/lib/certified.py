"""Three nodes of VaultDB or etcd as Kubernetes has them in production: TLS on all ports, and clients that show a certificate."""

import secrets
import ssl
from collections.abc import Iterable, Sequence
from pathlib import Path

import clusters
import command_lines
import programs

NODES = 3
RSA = ("-newkey", "rsa:2048")
P256 = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")


class Certificates:
    """An authority in `ca.pem`, and what it has issued: `server.pem` and `client.pem`, each with its `.key`."""

    def __init__(self, directory: Path, addresses: Iterable[str] = (), key: Sequence[str] = RSA) -> None:
        self.directory, self.key = directory, key
        self.names = ",".join(["DNS:localhost", *(f"IP:{address}" for address in {"127.0.0.1", *addresses})])
        directory.mkdir(parents=True, exist_ok=True)
        self.create("ca", "/CN=test-ca", "-addext=keyUsage=keyCertSign")
        self.issue("server", "/CN=server")
        self.issue("client", "/CN=kube-apiserver-etcd-client", "extendedKeyUsage=clientAuth")
        self.tls = ssl.create_default_context(cafile=self.file("ca.pem"))
        self.tls.load_cert_chain(self.file("client.pem"), self.file("client.key"))

    def file(self, name: str) -> str:
        return str(self.directory / name)

    def issue(self, name: str, subject: str, *extensions: str) -> None:
        extensions += ("basicConstraints=CA:FALSE", f"subjectAltName={self.names}")
        self.create(name, subject, "-CA", "ca.pem", "-CAkey", "ca.key", *(f"-addext={line}" for line in extensions))

    def create(self, name: str, subject: str, *flags: str) -> None:
        """Without flags, the certificate is self-signed."""
        files = ["-keyout", f"{name}.key", "-out", f"{name}.pem"]
        programs.output("openssl", "req", "-x509", *self.key, "-nodes", "-subj", subject, *files, *flags, cwd=self.directory)


class Hosts:
    """Where the nodes run. Here they share the loopback interface."""

    def address(self, node: int) -> str:
        return "127.0.0.1"

    def enter(self, node: int) -> list[str]:
        """What precedes a command to run it there."""
        return []


class Store(clusters.Cluster):
    def __init__(self, binary: str, directory: Path, certificates: Certificates, hosts: Hosts | None = None) -> None:
        super().__init__(binary, NODES, str(directory))
        self.certificates = certificates
        self.hosts = hosts or Hosts()

    def flags(self, node: int) -> list[str]:
        raise NotImplementedError

    def command(self, node: int) -> list[str]:
        return [*self.hosts.enter(node), self.binary, *self.flags(node)]

    def address(self, node: int, first_port: int) -> str:
        return f"{self.hosts.address(node)}:{first_port + node}"

    def etcd_url(self, node: int) -> str:
        return f"https://{self.address(node, self.client_port)}"

    def etcd_urls(self) -> str:
        return ",".join(map(self.etcd_url, range(NODES)))

    def leader(self, among: Sequence[int] = range(NODES)) -> int | None:
        return clusters.etcd_leader({node: self.etcd_url(node) for node in among}, self.certificates.tls)


class VaultDb(Store):
    name = "VaultDB"
    http_port = 13000
    peer_port = 14000
    client_port = 19000

    def flags(self, node: int) -> list[str]:
        secret, file = Path(self.directory, "cluster-secret"), self.certificates.file
        if not secret.exists():
            secret.write_text(secrets.token_hex(32))
        return [
            *command_lines.native(f"node{node}", self.address(node, self.http_port), self.address(node, self.peer_port)),
            "--etcd-addr", self.address(node, self.client_port), "--cluster-secret-file", str(secret),
            *command_lines.bootstrap([self.address(peer, self.http_port) for peer in range(NODES)]),
            "--tls-ca", file("ca.pem"), "--tls-cert", file("server.pem"), "--tls-key", file("server.key"),
            "--tls-client-ca", file("ca.pem"), "--client-cert-grants", "all", f"{self.directory}/node{node}",
        ]


class Etcd(Store):
    name = "etcd"
    client_port = 15000
    peer_port = 16000

    def flags(self, node: int) -> list[str]:
        peers = {f"node{peer}": f"https://{self.address(peer, self.peer_port)}" for peer in range(NODES)}
        name = f"node{node}"
        return [
            *command_lines.etcd(name, f"{self.directory}/{name}", self.etcd_url(node), peers[name]),
            command_lines.initial_cluster(peers),
            *command_lines.etcd_tls(*map(self.certificates.file, ("server.pem", "server.key", "ca.pem"))),
            # As kubeadm sets it.
            "--experimental-watch-progress-notify-interval=5s",
        ]
