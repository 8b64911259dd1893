"""What applications can ask of a cluster. `AsyncClient` inherits these calls, and `Client` runs each to its end."""

import json
import os
import ssl
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, ClassVar
from urllib.parse import quote

from . import _bulk, _leases
from ._encoding import (
    Duration,
    as_json,
    duration_text,
    field,
    key_path,
    note_headers,
    revision_of_etag,
    to_bytes,
    to_change,
    to_item,
    to_seconds,
    to_version,
    with_query,
    write_headers,
)
from ._login import Login
from ._nodes import Nodes
from ._pages import Chain, Listing, Pages
from ._runtime import Runtime
from ._tls import choose_tls
from ._transport import Request
from ._types import Change, Item, Undone, Version


class BaseClient:
    _new_runtime: ClassVar[Callable[[], Runtime]]

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | None = None,
        user: str | None = None,
        password: str | None = None,
        ca_file: str | None = None,
        ssl_context: ssl.SSLContext | None = None,
        timeout: Duration = 10,
    ) -> None:
        """`endpoints`: "host:port", ":port" or URLs of nodes. No attempt begins after `timeout` seconds.

        Either `ca_file` or `ssl_context` turns TLS on.
        When the cluster refuses its token, the client reads `token_file` again, or signs `user` in again.
        Without endpoints, the defaults come from VAULTDB_ENDPOINTS, VAULTDB_TOKEN, VAULTDB_TOKEN_FILE and VAULTDB_TLS_CA.
        """
        if endpoints is None:
            endpoints = os.environ.get("VAULTDB_ENDPOINTS") or ":11000"
            if not (ca_file or ssl_context):
                ca_file = os.environ.get("VAULTDB_TLS_CA", "").strip()
            if not (token or token_file or user):
                token = os.environ.get("VAULTDB_TOKEN")
                token_file = None if token or not (ca_file or ssl_context) else os.environ.get("VAULTDB_TOKEN_FILE", "").strip()
        login = Login(token, token_file, user, password)
        self._nodes = Nodes(type(self)._new_runtime(), endpoints, login, choose_tls(ca_file, ssl_context), to_seconds(timeout))


class Calls(BaseClient):
    """Each call uses only what `BaseClient` has, so that `Client` can borrow it."""

    async def get(self, key: str | bytes, *, stale: bool = False, revision: int | None = None) -> Item | None:
        """None if the key does not exist, or did not at `revision`. A `stale` read works without a quorum, but may miss recent writes."""
        path = with_query(key_path(key), consistency="stale" if stale else None, revision=revision)
        answer = await self._nodes.request_unless("key_not_found", Request("GET", path))
        if answer is None:
            return None
        return Item(to_bytes(key), answer.body, revision_of_etag(answer.headers["etag"]))

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        if_revision: int | None = None,
        if_absent: bool = False,
        ttl: Duration | None = None,
        lease: str | None = None,
        note: str | None = None,
    ) -> int:
        """Returns the key's new revision. The key is deleted after `ttl` seconds, or when `lease` ends.

        Every write of keys takes a `note` of up to 200 bytes, such as a commit. `history` and `log` return it.
        """
        path = with_query(key_path(key), ttl=None if ttl is None else duration_text(ttl), lease=lease)
        answer = await self._nodes.request(Request("PUT", path, write_headers(if_revision, if_absent, note=note), to_bytes(value)))
        return int(answer.json()["revision"])

    async def delete(self, key: str | bytes, *, if_revision: int | None = None, note: str | None = None) -> bool:
        """Returns whether the key existed."""
        answer = await self._nodes.request(Request("DELETE", key_path(key), write_headers(if_revision, note=note)))
        return bool(answer.json()["deleted"])

    async def delete_prefix(self, prefix: str | bytes, *, note: str | None = None) -> int:
        """Deletes all keys that begin with `prefix` in one write, and returns their number. For all keys, use `delete_all`."""
        answer = await self._nodes.request(Request("DELETE", with_query("/v1/kv", prefix=to_bytes(prefix)), write_headers(note=note)))
        return int(answer.json()["deleted"])

    async def delete_all(self, *, note: str | None = None) -> int:
        """Deletes all keys of the cluster in one write, and returns their number."""
        answer = await self._nodes.request(Request("DELETE", with_query("/v1/kv", all=True), write_headers(note=note)))
        return int(answer.json()["deleted"])

    async def txn(self, transaction: dict[str, Any], *, note: str | None = None) -> dict[str, Any]:
        """Takes and returns the JSON of `POST /v1/txn`. A comparison that does not hold is no error: see "succeeded"."""
        body = json.dumps(as_json(transaction)).encode()
        answer = await self._nodes.request(Request("POST", "/v1/txn", write_headers(note=note), body))
        return dict(answer.json())

    async def incr(self, key: str | bytes, by: int = 1, *, ttl: Duration | None = None, note: str | None = None) -> int:
        """Adds to a counter in one write, and returns its new value. A missing key counts as 0, and is deleted after `ttl` seconds."""
        path = with_query("/v1/incr/" + quote(key, safe=""), by=by, ttl=None if ttl is None else duration_text(ttl))
        answer = await self._nodes.request(Request("POST", path, write_headers(note=note)))
        return int(answer.json()["value"])

    def items(self, prefix: str | bytes = "", *, stale: bool = False, revision: int | None = None) -> Pages[Item]:
        """The keys that begin with `prefix`, in byte order and as of one revision, by default the current one."""
        return Pages(Listing(self._nodes, "/v1/kv", stale, prefix=prefix, revision=revision).next_page, to_item)

    def children(
        self, prefix: str | bytes = "", separator: str | bytes = "/", *, stale: bool = False, revision: int | None = None
    ) -> Pages[bytes]:
        """The keys and folders one level below `prefix`. The name of a folder ends with the separator."""
        listing = Listing(self._nodes, "/v1/kv", stale, prefix=prefix, separator=separator, keys_only=True, revision=revision)
        return Pages(listing.next_page, lambda item: field(item, "key"))

    def search(
        self, text: str | bytes, prefix: str | bytes = "", *, ignore_case: bool = False, stale: bool = False, revision: int | None = None
    ) -> Pages[Item]:
        """Like `items`, for the readable keys that have `text` in their names or values."""
        listing = Listing(self._nodes, "/v1/search", stale, text=text, prefix=prefix, ignore_case=ignore_case, revision=revision)
        return Pages(listing.next_page, to_item)

    def history(self, key: str | bytes) -> Pages[Version]:
        """The versions of a key that the history still has, newest first."""
        return Pages(Chain(self._nodes, with_query("/v1/history", key=key), "versions").next_page, to_version)

    def log(self, prefix: str | bytes = "", *, by: str | None = None, since: int | str | timedelta | None = None) -> Pages[Change]:
        """The revisions that changed these keys, newest first. `since` is a revision, a time, or an age such as "10m"."""
        return Pages(Chain(self._nodes, with_query("/v1/log", prefix=prefix, by=by, since=since), "entries").next_page, to_change)

    async def undo(self, prefix: str | bytes, to: int | str | timedelta, *, skip_leased: bool = False, note: str | None = None) -> Undone:
        """Takes the keys that begin with `prefix` back to a revision, a time, or an age such as "10m". Many keys take several writes.

        An empty prefix is refused. Without `skip_leased`, it raises `Error` at a key that had a lease then, or was created with one.
        """
        return await _bulk.undo(self._nodes, to_bytes(prefix), to, skip_leased, note_headers(note))

    async def undo_all(self, to: int | str | timedelta, *, skip_leased: bool = False, note: str | None = None) -> Undone:
        """Like `undo`, for all keys of the cluster."""
        return await _bulk.undo(self._nodes, None, to, skip_leased, note_headers(note))

    async def copy(
        self,
        source: str | bytes,
        target: str | bytes,
        *,
        prefix: bool = False,
        overwrite: bool = False,
        skip_leased: bool = False,
        note: str | None = None,
    ) -> int:
        """Returns the number of keys. More than 128 take several writes; after an error, the same call does the rest.

        Keys with a lease are left out, and without `skip_leased`, it then raises `Error`.
        """
        path = with_query("/v1/copy", **{"prefix" if prefix else "key": source}, to=target, overwrite=overwrite)
        return await _bulk.copy(self._nodes, path, skip_leased, note_headers(note))

    async def move(
        self,
        source: str | bytes,
        target: str | bytes,
        *,
        prefix: bool = False,
        overwrite: bool = False,
        skip_leased: bool = False,
        note: str | None = None,
    ) -> int:
        """Like `copy`, but each key leaves the source in the write that brings it to the target.

        It raises `Error` if another client has removed a key before its turn, or if the node cannot tell.
        """
        path = with_query("/v1/move", **{"prefix" if prefix else "key": source}, to=target, overwrite=overwrite)
        return await _bulk.copy(self._nodes, path, skip_leased, note_headers(note))

    async def grant_lease(self, ttl: Duration) -> str:
        """Returns the id of a lease that ends after `ttl` seconds without a `keep_alive`."""
        body = json.dumps({"ttl": duration_text(ttl)}).encode()
        answer = await self._nodes.request(Request("POST", "/v1/leases", write_headers(), body))
        return str(answer.json()["lease"])

    async def keep_alive(self, lease: str) -> bool:
        """Renews a lease once; its TTL counts from the start of this call. False if it has ended."""
        return await _leases.keep_alive(self._nodes, lease)

    async def revoke_lease(self, lease: str) -> None:
        """Deletes the keys of a lease and releases its locks. Also succeeds if it has ended."""
        await _leases.revoke(self._nodes, lease)

    async def lock_holder(self, name: str | bytes) -> str | None:
        """The text that the holder of a lock has given, or None if the lock is free."""
        answer = await self._nodes.request(Request("GET", "/v1/locks/" + quote(name, safe="")))
        holder: str | None = answer.json().get("holder")
        return holder
