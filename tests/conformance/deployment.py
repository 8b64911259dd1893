"""Three nodes, with nginx and HAProxy in front of them as docs/operate/proxy.md sets them up."""

import contextlib
import os
import re
import signal
import ssl
import subprocess
from pathlib import Path

import checks
import clusters
import pages
from endpoint import Endpoint
from nodes import Node

DOCS = Path(__file__).parents[2] / "docs"
SECONDS_MAX = 60
NODES = 3
PORTS = {"direct": clusters.VaultDb.client_port, "nginx": 8080, "haproxy": 8081}
# With compression, both proxies mark the ETags as weak.
NGINX_COMPRESSION = "gzip on; gzip_types application/octet-stream application/json; gzip_min_length 1;"
HAPROXY_COMPRESSION = "compression algo gzip\ncompression type application/octet-stream application/json\n"


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=5 * SECONDS_MAX, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Deployment:
    def __init__(self, directory, has_tls, stack):
        self.directory = directory
        self.has_tls = has_tls
        kind = clusters.SecureVaultDb if has_tls else clusters.BootstrappedVaultDb
        self.cluster = stack.enter_context(kind(os.environ["TEST_VAULTDB"], NODES, str(directory / "nodes")))
        self.headers = {"Authorization": f"Bearer {self.cluster.token}"} if has_tls else {}
        # The variables that make each client trust the certificates.
        self.trust = self._make_certificates() if has_tls else {}
        for route, command in {"nginx": self._nginx(), "haproxy": self._haproxy()}.items():
            stack.enter_context(Node(command, directory / f"{route}.log", env=os.environ))
        self.wait_ready()

    def url(self, route):
        return f"{'https' if self.has_tls else 'http'}://localhost:{PORTS[route]}"

    def endpoint(self, port=PORTS["direct"]):
        tls = ssl.create_default_context(cafile=self.trust["SSL_CERT_FILE"]) if self.has_tls else None
        return Endpoint("localhost", port, SECONDS_MAX, tls, self.headers)

    def wait_ready(self):
        for port in (*range(PORTS["direct"], PORTS["direct"] + NODES), *PORTS.values()):
            checks.wait_until(f"port {port} is ready (see {self.directory})", SECONDS_MAX, self.endpoint(port).is_ready)

    @contextlib.contextmanager
    def stopped(self, *nodes):
        for node in nodes:
            self.cluster.nodes[node].send_signal(signal.SIGTERM)
        for node in nodes:
            self.cluster.nodes[node].wait_exit(SECONDS_MAX)
        yield
        for node in nodes:
            self.cluster.restart(node)
        self.wait_ready()

    def _make_certificates(self):
        subject = ["-subj", "/CN=proxy", "-addext", "subjectAltName=DNS:localhost"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-out", "proxy.pem", "-keyout", "proxy.pem.key",
            cwd=self.directory)
        certificates = [Path(self.cluster.authority()), self.directory / "proxy.pem"]
        bundle, store = self.directory / "bundle.pem", self.directory / "trust.p12"
        bundle.write_text("".join(file.read_text() for file in certificates))
        for file in certificates:
            run("keytool", "-importcert", "-noprompt", "-alias", file.name, "-file", file, "-keystore", store, "-storepass", "changeit")
        java = {"JAVA_TOOL_OPTIONS": f"-Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=changeit"}
        return java | dict.fromkeys(["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"], str(bundle))

    def _from_manual(self, proxy):
        """A line `# TLS: …` of the manual replaces the line above it."""
        nodes = {f"10.0.0.{node + 1}:11000": f"127.0.0.1:{PORTS['direct'] + node}" for node in range(NODES)}
        own = {":8080": f":{PORTS[proxy]}", "ca.pem": "nodes/node0/ca.pem"}
        text = pages.code((DOCS / "operate/proxy.md").read_text(), proxy, nodes | own)
        return re.sub(r".*\n *# TLS: ", "", text) if self.has_tls else text

    def _nginx(self):
        paths = " ".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        # The namespace may have no other user.
        process = "daemon off; master_process off; user root; pid nginx.pid; events {}"
        file = self.directory / "nginx.conf"
        file.write_text(f"{process} http {{ access_log off; {paths} {NGINX_COMPRESSION} {self._from_manual('nginx')} }}")
        return ["nginx", "-e", "stderr", "-p", self.directory, "-c", file]

    def _haproxy(self):
        file = self.directory / "haproxy.cfg"
        file.write_text(self._from_manual("haproxy") + HAPROXY_COMPRESSION)
        return ["haproxy", "-db", "-n", "200", "-f", file]
