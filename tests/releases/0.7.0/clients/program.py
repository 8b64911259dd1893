"""Uses every parameter and variable that release 0.7.0 added to the Python client. Frozen: if it does not run, fix the client.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import contextlib
import http.client
import json
import os
import ssl
import tempfile
from pathlib import Path
from typing import Any

from vaultdb import Client

ENDPOINT = os.environ["VAULTDB_ENDPOINTS"].split(",")[0]
CA_FILE = os.environ["VAULTDB_TLS_CA"]
# No client may fall back on this variable.
ADMIN_TOKEN = os.environ.pop("VAULTDB_TOKEN")
TIMEOUT_SECONDS = 30


def administer(method: str, path: str, **fields: object) -> Any:
    """Sends a request for which the client has no method."""
    tls = ssl.create_default_context(cafile=CA_FILE)
    with contextlib.closing(http.client.HTTPSConnection(ENDPOINT, timeout=TIMEOUT_SECONDS, context=tls)) as connection:
        connection.request(method, path, json.dumps(fields) if fields else None, {"Authorization": f"Bearer {ADMIN_TOKEN}"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return json.load(response)


def counters() -> None:
    db = Client(token=ADMIN_TOKEN, timeout=TIMEOUT_SECONDS)
    assert db.incr("expiring", 5, ttl=600) == 5
    assert db.incr(key=b"permanent", by=-2, ttl=None) == -2
    assert len(administer("GET", "/v1/leases")["leases"]) == 1


def token_files(file: Path) -> None:
    file.write_text(administer("POST", "/v1/tokens", name="app", admin=True)["token"])
    db = Client(ENDPOINT, token_file=str(file), ca_file=CA_FILE, timeout=TIMEOUT_SECONDS)
    assert db.incr("tokens") == 1
    administer("DELETE", "/v1/tokens/app")
    file.write_text(f"# Renewed.\n{ADMIN_TOKEN}\n")
    assert db.incr("tokens") == 2
    os.environ["VAULTDB_TOKEN_FILE"] = str(file)
    assert Client(timeout=TIMEOUT_SECONDS).incr("tokens") == 3


def passwords() -> None:
    administer("POST", "/v1/users", name="ada", password="secret")
    administer("POST", "/v1/users/ada/grant", role="root")
    db = Client(user="ada", password="secret", timeout=TIMEOUT_SECONDS)
    assert db.incr("sessions") == 1
    # Setting a password ends the session.
    administer("POST", "/v1/users/ada/password", password="secret")
    assert db.incr("sessions") == 2


def main() -> None:
    counters()
    passwords()
    with tempfile.TemporaryDirectory() as directory:
        token_files(Path(directory) / "token")


main()
