"""Uses what the manual of release 0.9.0 added for the Python client.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import os
import pickle
import ssl
from datetime import timedelta

from vaultdb import Client

CA_FILE = os.environ.pop("VAULTDB_TLS_CA")
TIMEOUT = timedelta(seconds=30)
TTL = timedelta(minutes=10)

with Client(ssl_context=ssl.create_default_context(cafile=CA_FILE), timeout=TIMEOUT) as db:
    db.put("session", "1", ttl=TTL)
    with db.lock("job", TTL, wait=TIMEOUT) as lock:
        lock.check()

with pickle.loads(pickle.dumps(Client(ca_file=CA_FILE, timeout=TIMEOUT))) as db:
    assert db.get("session").value == b"1"
