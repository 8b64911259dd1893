"""Uses every public item that release 0.6.0 added to the Python client, with each parameter by its name and by its position where that
release allowed it. Frozen: if it does not run, fix the client.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import os

import vaultdb
from vaultdb import Change, Client, Error, HeldLock, Item, Lease, LeaseLost, Lock, NotApplied


def failure(action, *args, **kwargs):
    try:
        action(*args, **kwargs)
    except Exception as error:
        return error
    raise AssertionError(f"{action} has succeeded")


def keys(db):
    assert (db.incr("counter"), db.incr(b"counter", 4), db.incr(key="counter", by=-7)) == (1, 5, -2)
    revision = db.txn({"then": [{"set": {"key": b"raw/\xff", "value": b"\xfe"}}]})["revision"]
    assert [db.get(b"raw/\xff", stale=True)] == list(db.items("raw/", stale=True)) == [Item(b"raw/\xff", b"\xfe", revision)]


def folders(db):
    item = Item(b"tree/a", b"Needle", db.put("tree/a", "Needle"))
    assert db.copy("tree/a", "tree/b/c") == 1
    assert list(db.children("tree/", "/")) == list(db.children(prefix=b"tree/", separator=b"/", stale=True)) == [b"tree/a", b"tree/b/"]
    assert b"tree/" in db.children()
    assert list(db.search("Needle", "tree/a")) == list(db.search(text=b"needle", prefix=b"tree/a", ignore_case=True, stale=True)) == [item]
    assert list(db.search("needle")) == []
    assert db.copy(source=b"tree/", target=b"copied/", prefix=True, overwrite=True) == 2
    assert db.move(source="copied/", target="moved/", prefix=True, overwrite=True) == 2
    assert db.move(b"moved/a", b"moved/z") == 1


def authors(db):
    written = db.put("authored", "1")
    revision, time_ms, author, changed, key_count = change = next(db.log())
    assert (revision, author, changed, key_count) == (written, "admin", [b"authored"], 1)
    assert change == Change(revision=change.revision, time_ms=time_ms, author=change.author, keys=change.keys, key_count=change.key_count)
    assert list(db.log("authored", since="1h")) == list(db.log(prefix=b"authored", by="admin", since=written - 1)) == [change]


def leases(db):
    for lease in [db.lease(), db.lease(600), db.lease(ttl=600)]:
        with lease as held:
            assert isinstance(held, Lease) and isinstance(held, str)
            db.put("leased", "1", lease=held)
            assert (held.check(), held.lost.is_set()) == (None, False)
        assert db.get("leased") is None
    ended = db.lease(600)
    db.revoke_lease(ended)
    assert isinstance(failure(ended.__enter__), LeaseLost) and issubclass(LeaseLost, Error)


def locks(db):
    with db.lock("job", holder="me") as lock:
        assert isinstance(lock, HeldLock) and lock == Lock(lock.lease, lock.fence)
        assert (lock.check(), lock.lost.is_set(), db.lock_holder("job")) == (None, False, "me")
        error = failure(db.lock, "job", wait=0.5)
        assert (type(error), error.code) == (NotApplied, "locked")
    assert db.lock_holder(name=b"job") is None
    with db.lock(name=b"job", ttl=600, wait=30) as later:
        assert later.fence > lock.fence


def main():
    assert {"Change", "HeldLock", "Lease", "LeaseLost"} <= set(vaultdb.__all__)
    db = Client(timeout=30)
    keys(db)
    folders(db)
    authors(db)
    leases(db)
    locks(db)
    urls = [f"https://{endpoint}" for endpoint in os.environ["VAULTDB_ENDPOINTS"].split(",")]
    assert Client(urls, token=os.environ["VAULTDB_TOKEN"], ca_file=os.environ["VAULTDB_TLS_CA"]).get("counter").value == b"-2"


main()
