"""Uses every class, method and parameter that release 0.8.0 added to the Python client. Frozen: if it does not run, fix the client.

Needs a new secure cluster in VAULTDB_ENDPOINTS, VAULTDB_TLS_CA and VAULTDB_TOKEN.
"""

import asyncio
import os

from vaultdb import AsyncClient, AsyncHeldLock, AsyncLease, AsyncWatch, Client, Event, Item, Lock, NotApplied, Undone, Version

ENDPOINT = os.environ["VAULTDB_ENDPOINTS"].split(",")[0]
CA_FILE = os.environ["VAULTDB_TLS_CA"]
TOKEN = os.environ["VAULTDB_TOKEN"]
TIMEOUT_SECONDS = 30
TTL_SECONDS = 600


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


async def keys(db: AsyncClient) -> None:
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
    assert await db.move(source="copy/", target="moved/", prefix=True, overwrite=True) == 1
    assert await db.delete_prefix(prefix="moved/") == 1
    assert await db.delete(key="app/a", if_revision=second)
    assert (await db.undo(prefix="app/", to=first)).restored == 1
    assert await db.incr(key="counter", by=5, ttl=TTL_SECONDS) == 5
    assert (await db.txn(transaction={"then": [{"incr": {"key": "counter", "by": 1}}]}))["succeeded"]


async def watches(db: AsyncClient) -> None:
    async with db.watch(prefix="mail/") as changes:
        revision = await db.put("mail/1", "sent")
        assert await anext(changes) == Event(b"mail/1", b"sent", revision)
        assert changes.revision == revision
    again: AsyncWatch = await db.watch(key="mail/1", since=revision - 1)
    async for event in again:
        assert event.revision == revision
        await again.close()


async def leases(db: AsyncClient) -> None:
    granted = await db.grant_lease(ttl=TTL_SECONDS)
    assert await db.keep_alive(lease=granted)
    await db.revoke_lease(lease=granted)
    await db.put("expiring", "1", ttl=TTL_SECONDS)
    async with db.lease(ttl=TTL_SECONDS) as lease:
        assert isinstance(lease, AsyncLease) and isinstance(lease, str)
        await db.put("leased", "1", lease=lease)
        lease.check()
        assert isinstance(lease.lost, asyncio.Event) and not lease.lost.is_set()
    assert await db.get("leased") is None
    async with await db.lease() as lease:
        lease.check()


async def locks(db: AsyncClient) -> None:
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
        for part in (keys, watches, leases, locks):
            await part(db)
    db = AsyncClient(endpoints=[ENDPOINT], token=TOKEN, token_file=None, user=None, password=None, ca_file=CA_FILE, timeout=TIMEOUT_SECONDS)
    assert await db.incr("counter") == 7
    await db.close()


def main() -> None:
    with Client(timeout=TIMEOUT_SECONDS) as db:
        history(db)
    # A closed client opens a new connection.
    assert db.get("shop/new")
    db.close()
    asyncio.run(with_asyncio())


main()
