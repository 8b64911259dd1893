"""What applications can ask of a cluster."""

import contextlib
import json
import math
import os
import time
import warnings
from collections.abc import Iterator, Sequence
from typing import Any, overload
from urllib.parse import quote, urlencode

from ._encoding import as_json, field, key_path, to_bytes, to_item, with_query, write_headers
from ._leases import HeldLock, Lease, keep_alive, revoke
from ._login import Login
from ._nodes import BACKOFF_SECONDS, Answer, Nodes
from ._types import Change, Error, Item, NotApplied
from ._watch import Watch

_TTL_SECONDS_DEFAULT = 30
# Only a search can lose its view this often without finding a key.
_RESUMES_WITHOUT_PROGRESS_MAX = 10
# A request for a lock is repeated after these errors. None means that no node has answered.
_WAITED_OUT = (None, "locked", "no_leader", "outcome_unknown", "overloaded", "rate_limited", "starting", "tiebreaker", "wrong_cluster")


class Client:
    """Keys and values are bytes; a str is encoded as UTF-8. Threads may share a client."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | None = None,
        user: str | None = None,
        password: str | None = None,
        ca_file: str | None = None,
        timeout: float = 10,
    ) -> None:
        """`endpoints`: "host:port", ":port" or URLs of nodes. `ca_file` turns TLS on. No attempt begins after `timeout` seconds.

        When the cluster refuses its token, the client reads `token_file` again, or signs `user` in again.
        Without endpoints, the defaults come from VAULTDB_ENDPOINTS, VAULTDB_TOKEN, VAULTDB_TOKEN_FILE and VAULTDB_TLS_CA.
        """
        if endpoints is None:
            endpoints = os.environ.get("VAULTDB_ENDPOINTS") or ":11000"
            ca_file = ca_file or os.environ.get("VAULTDB_TLS_CA", "").strip()
            if not (token or token_file or user):
                token = os.environ.get("VAULTDB_TOKEN")
                token_file = None if token or not ca_file else os.environ.get("VAULTDB_TOKEN_FILE", "").strip()
        self._nodes = Nodes(endpoints, Login(token, token_file, user, password), ca_file, timeout)

    def get(self, key: str | bytes, *, stale: bool = False) -> Item | None:
        """None if the key does not exist. A `stale` read works without a quorum, but may miss recent writes."""
        answer = self._nodes.request_unless("key_not_found", "GET", key_path(key) + ("?consistency=stale" if stale else ""))
        if answer is None:
            return None
        return Item(to_bytes(key), answer.body, int(answer.etag.removeprefix("W/").strip('"')))

    def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        if_revision: int | None = None,
        if_absent: bool = False,
        ttl: int | None = None,
        lease: str | None = None,
    ) -> int:
        """Returns the key's new revision. The key is deleted after `ttl` seconds, or when `lease` ends."""
        expiry = ({} if ttl is None else {"ttl": f"{ttl}s"}) | ({} if lease is None else {"lease": lease})
        path = key_path(key) + ("?" + urlencode(expiry) if expiry else "")
        answer = self._nodes.request("PUT", path, write_headers(if_revision, if_absent), to_bytes(value))
        return int(json.loads(answer.body)["revision"])

    def delete(self, key: str | bytes, *, if_revision: int | None = None) -> bool:
        """Returns whether the key existed."""
        answer = self._nodes.request("DELETE", key_path(key), write_headers(if_revision, False))
        return bool(json.loads(answer.body)["deleted"])

    def txn(self, transaction: dict[str, Any]) -> dict[str, Any]:
        """Takes and returns the JSON of `POST /v1/txn`. A comparison that does not hold is no error: see "succeeded"."""
        answer = self._nodes.request("POST", "/v1/txn", write_headers(None, False), json.dumps(as_json(transaction)).encode())
        return dict(json.loads(answer.body))

    def incr(self, key: str | bytes, by: int = 1, *, ttl: int | None = None) -> int:
        """Adds to a counter in one write, and returns its new value. A missing key counts as 0, and is deleted after `ttl` seconds."""
        path = with_query("/v1/incr/" + quote(key, safe=""), by=by, ttl=None if ttl is None else f"{ttl}s")
        answer = self._nodes.request("POST", path, write_headers(None, False))
        return int(json.loads(answer.body)["value"])

    def items(self, prefix: str | bytes = "", *, stale: bool = False) -> Iterator[Item]:
        """The keys that begin with `prefix`, in byte order and as of one revision."""
        yield from map(to_item, self._list(with_query("/v1/kv", prefix=prefix), stale))

    def children(self, prefix: str | bytes = "", separator: str | bytes = "/", *, stale: bool = False) -> Iterator[bytes]:
        """The keys and folders one level below `prefix`. The name of a folder ends with the separator."""
        for item in self._list(with_query("/v1/kv", prefix=prefix, separator=separator, keys_only=True), stale):
            yield field(item, "key")

    def search(self, text: str | bytes, prefix: str | bytes = "", *, ignore_case: bool = False, stale: bool = False) -> Iterator[Item]:
        """Like `items`, for the readable keys that have `text` in their names or values."""
        yield from map(to_item, self._list(with_query("/v1/search", text=text, prefix=prefix, ignore_case=ignore_case), stale))

    def log(self, prefix: str | bytes = "", *, by: str | None = None, since: int | str | None = None) -> Iterator[Change]:
        """The revisions that changed these keys, newest first. `since` is a revision, a time, or an age such as "10m"."""
        for page in self._follow("GET", with_query("/v1/log", prefix=prefix, by=by, since=since)):
            for entry in page["entries"]:
                keys = [field(changed, "key") for changed in entry["keys"]]
                yield Change(entry["revision"], entry["time_ms"], entry.get("author"), keys, entry["count"])

    def copy(self, source: str | bytes, target: str | bytes, *, prefix: bool = False, overwrite: bool = False) -> int:
        """Returns the number of keys. More than 128 take several writes; after an error, the same call does the rest."""
        return self._copy(with_query("/v1/copy", **{"prefix" if prefix else "key": source}, to=target, overwrite=overwrite))

    def move(self, source: str | bytes, target: str | bytes, *, prefix: bool = False, overwrite: bool = False) -> int:
        """Like `copy`, but each key leaves the source in the write that brings it to the target."""
        return self._copy(with_query("/v1/move", **{"prefix" if prefix else "key": source}, to=target, overwrite=overwrite))

    def watch(self, prefix: str | bytes = "", *, key: str | bytes | None = None, since: int | None = None) -> Watch:
        """The changes of the keys that begin with `prefix`, or of one `key`, after revision `since` or else after this call."""
        if prefix and key is not None:
            raise ValueError("give either a prefix or a key")
        keys = {"prefix": prefix} if key is None else {"key": key}
        return Watch(self._nodes, "/v1/watch?" + urlencode(keys, quote_via=quote), since)

    def grant_lease(self, ttl: int) -> str:
        """Returns the id of a lease that ends after `ttl` seconds without a `keep_alive`."""
        answer = self._nodes.request("POST", "/v1/leases", write_headers(None, False), json.dumps({"ttl": f"{ttl}s"}).encode())
        return str(json.loads(answer.body)["lease"])

    def keep_alive(self, lease: str) -> bool:
        """Renews a lease once; its TTL counts from the start of this call. False if it has ended."""
        return keep_alive(self._nodes, lease)

    def revoke_lease(self, lease: str) -> None:
        """Deletes the keys of a lease and releases its locks. Also succeeds if it has ended."""
        revoke(self._nodes, lease)

    def lease(self, ttl: int = _TTL_SECONDS_DEFAULT) -> Lease:
        """Grants a lease for a `with` block, which renews it and then revokes it."""
        lease = Lease(self.grant_lease(ttl))
        lease._bind(self._nodes, str(lease), ttl)
        return lease

    @overload
    def lock(self, name: str | bytes, ttl: None = None, *, holder: str = "") -> HeldLock: ...
    @overload
    def lock(self, name: str | bytes, ttl: int | None = None, *, holder: str = "", wait: float) -> HeldLock: ...
    @overload
    def lock(self, name: str | bytes, ttl: int, *, holder: str = "") -> HeldLock | None: ...

    def lock(self, name: str | bytes, ttl: int | None = None, *, holder: str = "", wait: float | None = None) -> HeldLock | None:
        """Waits for a lock, also through an outage. After `wait` seconds it raises `NotApplied` with the code "locked".

        With a `ttl` but no `wait`, it returns None if the lock is still taken after a third of `timeout`.
        """
        seconds = _TTL_SECONDS_DEFAULT if ttl is None else ttl
        path, body = "/v1/locks/" + quote(name, safe=""), json.dumps({"ttl": f"{seconds}s", "holder": holder}).encode()
        if ttl is not None and wait is None:
            answer = self._nodes.request_unless("locked", "POST", path, body)
        else:
            answer = self._wait_for_lock(path, body, time.monotonic() + (math.inf if wait is None else wait))
        if answer is None:
            warnings.warn("the lock is taken, so lock() returns None: give `wait` to get an error", DeprecationWarning, stacklevel=2)
            return None
        fields = json.loads(answer.body)
        lock = HeldLock(fields["lease"], fields["fence"])
        lock._bind(self._nodes, lock.lease, seconds, to_bytes(name) + b"/" + lock.lease.encode())
        return lock

    def lock_holder(self, name: str | bytes) -> str | None:
        """The text that the holder of a lock has given, or None if the lock is free."""
        holder: str | None = json.loads(self._nodes.request("GET", "/v1/locks/" + quote(name, safe="")).body).get("holder")
        return holder

    def _wait_for_lock(self, path: str, body: bytes, until: float) -> Answer:
        needs_token = False
        while True:
            try:
                if needs_token:
                    # The wait has used up the time for a new token. This request has its own, and fails if none comes.
                    self._nodes.request("GET", path)
                    needs_token = False
                return self._nodes.request("POST", path, body=body, until=until)
            except Error as error:
                needs_token = error.code == "unauthenticated" and not needs_token
                if time.monotonic() >= until or not (needs_token or error.code in _WAITED_OUT):
                    raise (NotApplied(str(error), "locked") if error.code == "locked" else error) from None
                # The wait may have used up the time for trying other nodes.
                self._nodes.ask_last()
                time.sleep(BACKOFF_SECONDS)

    def _list(self, path: str, stale: bool) -> Iterator[dict[str, Any]]:
        path += "&consistency=stale" if stale else ""
        first = answer = self._nodes.request("GET", path)
        last, resumes = b"", 0
        while True:
            page = json.loads(answer.body)
            for item in page["items"]:
                # A listing that was resumed begins with the last key.
                if (key := field(item, "key")) > last:
                    last, resumes = key, 0
                    yield item
            if page["next"] is None:
                return
            by_cursor = f"{path}&cursor={quote(page['next'])}"
            try:
                answer = self._nodes.request("GET", by_cursor)
            except NotApplied as error:
                if error.code != "cursor_expired" or (resumes := resumes + 1) > _RESUMES_WITHOUT_PROGRESS_MAX:
                    raise
                answer = self._resume(f"{path}&revision={page['revision']}&start={quote(last, safe='')}", by_cursor, answer.endpoint)
                answer.check_continues(first)

    def _resume(self, by_revision: str, by_cursor: str, endpoint: str) -> Answer:
        """A cursor names a view that one node keeps for a while. Any node can go on from the history."""
        try:
            return self._nodes.request("GET", by_revision)
        except NotApplied as error:
            if error.code == "compacted":
                # The node with the view may only have been slow, and it needs no history.
                with contextlib.suppress(NotApplied):
                    return self._nodes.only(endpoint).request("GET", by_cursor)
            raise

    def _follow(self, method: str, path: str | None) -> Iterator[dict[str, Any]]:
        """Each answer names the next request, which any node can serve."""
        while path:
            yield (page := json.loads(self._nodes.request(method, path).body))
            path = page["next"]

    def _copy(self, path: str) -> int:
        # The dry run names the request for the first part. Unlike one that the client composes, that can be repeated safely.
        parts, keys, leased = self._follow("POST", path + "&dry_run=true"), 0, 0
        expected = next(parts)["keys"]
        try:
            for part in parts:
                keys, leased = keys + part["keys"], leased + part["leased"]
        except NotApplied as error:
            raise (Error(f"stopped after {keys} keys: {error}", error.code) if keys else error) from None
        if keys + leased == 0:
            raise NotApplied("the keys of the source are gone", "key_not_found")
        if keys + leased < expected and path.startswith("/v1/copy"):
            raise Error(f"copied only {keys} of {expected} keys: the others were deleted, and are no longer in the history", "compacted")
        return keys
