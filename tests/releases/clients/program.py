"""Uses the Python client as the manual of the last release describes it. A change here needs an upgrade step in the changelog.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import asyncio
import os

from vaultdb import (
    AsyncClient,
    AsyncHeldLock,
    AsyncWatch,
    Change,
    Client,
    ConditionFailed,
    Error,
    Event,
    HeldLock,
    Item,
    Lease,
    LeaseLost,
    Lock,
    NotApplied,
    OutcomeUnknown,
    Undone,
    Version,
)

TIMEOUT_SECONDS = 30
TTL_SECONDS = 600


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


def errors(db, stranger):
    error = failure(db.put, "py/b", "4", if_absent=True)
    assert (type(error), error.code) == (ConditionFailed, "precondition_failed")
    error = failure(stranger.put, "py/b", "4")
    assert (type(error), error.code) == (NotApplied, "unauthenticated")
    assert issubclass(ConditionFailed, NotApplied) and issubclass(NotApplied, Error) and issubclass(OutcomeUnknown, Error)
    assert not issubclass(OutcomeUnknown, NotApplied)
    assert (str(Error("text")), Error("text").code, OutcomeUnknown(message="text", code="code").code) == ("text", None, "code")
    assert isinstance(failure(Client, "no port"), ValueError)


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


def history(db: Client) -> None:
    before = db.put("shop/price", "10")
    assert db.delete_prefix(prefix="shop/") == 1
    deleted, written = db.history(key="shop/price")
    assert deleted.value is None and deleted.revision == before + 1
    value, revision, time_ms, author = written
    assert (value, revision) == (b"10", before) and isinstance(time_ms, int) and isinstance(author, str)
    assert written == Version(value=value, revision=revision, time_ms=time_ms, author=author)

    item = Item(b"shop/price", b"10", before)
    assert db.get("shop/price", revision=before) == item
    assert db.get("shop/price", revision=None) is None
    assert list(db.items("shop/", revision=before)) == [item]
    assert list(db.children("shop/", revision=before)) == [item.key]
    assert list(db.search("10", "shop/", revision=before)) == [item]

    latest = db.put("shop/new", "1")
    undone = db.undo(prefix="shop/", to=before)
    assert undone == Undone(restored=1, deleted=1, already_undone=0, leased=0, revision_before=latest) == (1, 1, 0, 0, latest)
    assert db.undo(b"shop/", str(undone.revision_before)).restored == 1


async def async_keys(db: AsyncClient) -> None:
    first = await db.put(key="app/a", value="Needle", if_absent=True)
    item = Item(b"app/a", b"Needle", first)
    second = await db.put(b"app/a", b"2", if_revision=first)
    assert await db.get(key="app/a", stale=True, revision=first) == item
    assert [found async for found in db.items(prefix="app/", stale=True, revision=first)] == [item]
    assert [name async for name in db.children(prefix="app", separator="/", stale=True, revision=first)] == [b"app/"]
    assert [found async for found in db.search(text="needle", prefix="app/", ignore_case=True, stale=True, revision=first)] == [item]
    versions = [version async for version in db.history(key="app/a")]
    assert [version.revision for version in versions] == [second, first]
    assert [change.revision async for change in db.log(prefix="app/", by=versions[0].author, since="10m")] == [second, first]

    assert await db.copy(source="app/", target="copy/", prefix=True, overwrite=True) == 1
    assert await db.move(source="copy/", target="renamed/", prefix=True, overwrite=True) == 1
    assert await db.delete_prefix(prefix="renamed/") == 1
    assert await db.delete(key="app/a", if_revision=second)
    assert (await db.undo(prefix="app/", to=first)).restored == 1
    assert await db.incr(key="counter", by=5, ttl=TTL_SECONDS) == 5
    assert (await db.txn(transaction={"then": [{"incr": {"key": "counter", "by": 1}}]}))["succeeded"]


async def async_watches(db: AsyncClient) -> None:
    async with db.watch(prefix="mail/") as changes:
        revision = await db.put("mail/1", "sent")
        assert await anext(changes) == Event(b"mail/1", b"sent", revision)
        assert changes.revision == revision
    again: AsyncWatch = await db.watch(key="mail/1", since=revision - 1)
    async for event in again:
        assert event.revision == revision
        await again.close()


async def async_locks(db: AsyncClient) -> None:
    async with db.lock(name="job", ttl=TTL_SECONDS, holder="me", wait=TIMEOUT_SECONDS) as lock:
        assert isinstance(lock, AsyncHeldLock) and lock == Lock(lock.lease, lock.fence)
        lock.check()
        assert isinstance(lock.lost, asyncio.Event) and not lock.lost.is_set()
        assert await db.lock_holder(name="job") == "me"
        try:
            await db.lock("job", wait=0.1)
        except NotApplied as error:
            assert error.code == "locked"
        else:
            raise AssertionError("the lock has two holders")
    async with await asyncio.create_task(db.lock("job")) as later:
        assert later.fence > lock.fence


async def with_asyncio() -> None:
    async with AsyncClient(timeout=TIMEOUT_SECONDS) as db:
        for part in (async_keys, async_watches, async_locks):
            await part(db)


def main() -> None:
    with Client(timeout=TIMEOUT_SECONDS) as db:
        keys(db)
        errors(db, Client(token="unknown", ca_file=os.environ["VAULTDB_TLS_CA"]))
        for part in (folders, authors, leases, locks, history):
            part(db)
    asyncio.run(with_asyncio())


main()
