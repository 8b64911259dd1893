"""Uses every public item that release 0.4.0 added to the Python client. Frozen: if it does not run, fix the client.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import os

import vaultdb
from vaultdb import Client, Event, Watch

assert {"Event", "Watch"} <= set(vaultdb.__all__)
db = Client(os.environ["VAULTDB_ENDPOINTS"], token=os.environ["VAULTDB_TOKEN"], ca_file=os.environ["VAULTDB_TLS_CA"], timeout=30)

with db.watch(prefix="watched/") as watch:
    written = db.put("watched/a", "1")
    db.delete("watched/a")
    key, value, revision = event = next(watch)
    assert isinstance(watch, Watch) and watch.revision == written
    assert (key, value, revision) == (event.key, event.value, event.revision) == (b"watched/a", b"1", written)

for watch in [db.watch(key=b"watched/a", since=written), db.watch(b"watched/", since=written), db.watch(since=written)]:
    assert next(iter(watch)) == Event(key=b"watched/a", value=None, revision=written + 1)
    watch.close()
    assert list(watch) == []
