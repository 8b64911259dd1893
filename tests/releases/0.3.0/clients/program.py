"""Uses every public item of the Python client of release 0.3.0, with each parameter by its name and by its position where that
release allowed it. Frozen: if it does not run, fix the client.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import os

import vaultdb
from vaultdb import Client, ConditionFailed, Error, Item, Lock, NotApplied, OutcomeUnknown


def failure(action, *args, **kwargs):
    try:
        action(*args, **kwargs)
    except Exception as error:
        return error
    raise AssertionError(f"{action} has succeeded")


def keys(db):
    first = db.put(key="py/a", value="1", if_absent=True)
    second = db.put(b"py/a", b"2", if_revision=first)
    key, value, revision = item = db.get(key="py/a")
    assert (key, value, revision) == (item.key, item.value, item.revision) == (b"py/a", b"2", second)
    assert list(db.items(prefix="py/")) == list(db.items(b"py/")) == [Item(key=key, value=value, revision=revision)]
    assert item in db.items()
    answer = db.txn(transaction={"if": [{"key": "py/a", "value": "2"}], "then": [{"set": {"key": "py/b", "value": "3"}}]})
    assert answer["succeeded"] is True and db.txn({"then": [{"get": {"key": "py/b"}}]})["results"][0]["count"] == 1
    assert db.delete(key="py/a", if_revision=second) is True
    assert (db.delete("py/a"), db.get("py/a")) == (False, None)


def leases(db):
    granted = db.grant_lease(ttl=600)
    db.put("py/leased", "1", lease=granted)
    db.put("py/expiring", "1", ttl=600)
    assert db.keep_alive(lease=granted) is True
    assert db.revoke_lease(lease=granted) is None
    assert (db.keep_alive(granted), db.get("py/leased")) == (False, None)
    lease, fence = lock = db.lock(name="py/job", ttl=600, holder="me")
    assert lock == Lock(lease=lock.lease, fence=lock.fence)
    db.revoke_lease(lease)
    assert db.lock(b"py/job", 600).fence > fence
    assert isinstance(db.grant_lease(600), str)


def errors(db, stranger):
    error = failure(db.put, "py/b", "4", if_absent=True)
    assert (type(error), error.code) == (ConditionFailed, "precondition_failed")
    error = failure(stranger.put, "py/b", "4")
    assert (type(error), error.code) == (NotApplied, "unauthenticated")
    assert issubclass(ConditionFailed, NotApplied) and issubclass(NotApplied, Error) and issubclass(OutcomeUnknown, Error)
    assert not issubclass(OutcomeUnknown, NotApplied)
    assert (str(Error("text")), Error("text").code, OutcomeUnknown(message="text", code="code").code) == ("text", None, "code")
    assert isinstance(failure(Client, "no port"), ValueError)


def main():
    assert {"Client", "ConditionFailed", "Error", "Item", "Lock", "NotApplied", "OutcomeUnknown"} <= set(vaultdb.__all__)
    endpoints, authority = os.environ["VAULTDB_ENDPOINTS"], os.environ["VAULTDB_TLS_CA"]
    db = Client(endpoints=endpoints, token=os.environ["VAULTDB_TOKEN"], ca_file=authority, timeout=30)
    keys(db)
    leases(db)
    errors(db, Client(endpoints.split(","), ca_file=authority))
    # Connects to nothing.
    Client()


main()
