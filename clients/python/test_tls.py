"""Which servers the client trusts. Needs openssl, and the variables of test_vaultdb.py."""

import contextlib
import os
import pathlib
import pickle
import socket
import ssl
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

import vaultdb
from test_vaultdb import CA_FILE, NODE
from vaultdb._connection import Connection
from vaultdb._runtime import Blocking, run_blocking
from vaultdb._tls import choose_tls

WAIT_SECONDS_MAX = 60
AUTHORITY = "basicConstraints=critical,CA:TRUE"


class OwnAuthority(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def issue(self, name: str, extension: str, issuer: str | None = None) -> None:
        """The certificate has no keyUsage, like those that openssl makes by default."""
        command = f"openssl req -x509 -config {os.devnull} -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
        command += f" -addext {extension} -keyout {name}.key -out {name}.pem"
        if issuer:
            command += f" -CA {issuer}.pem -CAkey {issuer}.key"
        subprocess.run(command.split(), cwd=self.folder, check=True, capture_output=True, timeout=WAIT_SECONDS_MAX)

    def is_trusted(self, server: str, authority: str) -> bool:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / f"{server}.pem", self.folder / f"{server}.key")

        def serve() -> None:
            with contextlib.suppress(OSError):
                context.wrap_socket(listener.accept()[0], server_side=True).close()

        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
            listener.settimeout(WAIT_SECONDS_MAX)
            pool.submit(serve)
            tls = choose_tls(str(self.folder / f"{authority}.pem"), None)
            try:
                run_blocking(Connection.open(Blocking(), f"127.0.0.1:{listener.getsockname()[1]}", tls, WAIT_SECONDS_MAX)).close()
            except ssl.SSLCertVerificationError:
                return False
            return True

    def test_a_server_needs_its_name_and_an_authority_of_the_file_but_no_more(self) -> None:
        self.issue("root", AUTHORITY)
        self.issue("other", AUTHORITY)
        self.issue("intermediate", AUTHORITY, "root")
        self.issue("direct", "subjectAltName=IP:127.0.0.1", "root")
        self.issue("indirect", "subjectAltName=IP:127.0.0.1", "intermediate")
        self.issue("misnamed", "subjectAltName=DNS:db.example.com", "root")
        self.assertTrue(self.is_trusted("direct", "root"))
        self.assertTrue(self.is_trusted("indirect", "intermediate"))
        self.assertFalse(self.is_trusted("direct", "other"))
        self.assertFalse(self.is_trusted("direct", "intermediate"))
        self.assertFalse(self.is_trusted("misnamed", "root"))


@unittest.skipUnless(CA_FILE, "it needs a secure node")
class OwnContext(unittest.TestCase):
    def test_the_context_of_the_caller_decides_instead_of_the_variable(self) -> None:
        self.assertIsNone(vaultdb.Client(ssl_context=ssl.create_default_context(cafile=CA_FILE)).get("absent"))
        trusts_nobody = vaultdb.Client(ssl_context=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), timeout=0.1)
        self.assertRaises(vaultdb.NotApplied, trusts_nobody.get, "absent")

    def test_each_misuse_of_a_context_names_the_alternative(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.assertRaisesRegex(ValueError, "only one of", vaultdb.Client, NODE, ca_file=CA_FILE, ssl_context=context)
        self.assertRaisesRegex(TypeError, "as ca_file", vaultdb.Client, NODE, ssl_context=CA_FILE)
        self.assertRaisesRegex(TypeError, "give ca_file", pickle.dumps, vaultdb.Client(NODE, ssl_context=context))
