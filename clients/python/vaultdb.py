"""A client for VaultDB, with failover and safe retries. Needs only the standard library of Python 3.10 or later."""

import base64
import codecs
import contextlib
import http.client
import json
import os
import socket
import ssl
import threading
import time
import uuid
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

__all__ = ["Client", "ConditionFailed", "Error", "Event", "Item", "Lock", "NotApplied", "OutcomeUnknown", "Watch"]

# A request outlasts two nodes that hang. One attempt may take 60 seconds at most.
_ATTEMPTS_PER_TIMEOUT = 3
_TIMEOUT_SECONDS_MAX = 180
# How much longer than the node the client waits, so that it gets the node's own error.
_GRACE_SECONDS = 1
_BACKOFF_SECONDS = 0.2
_RETRIED_STATUSES = (408, 429, 500, 502, 503, 504)
_ANY_CLUSTER = "any"
# A watch hears from its node every 3 seconds. It gives up after so many streams in a row that end without progress.
_SILENCE_SECONDS_MAX = 10
_BREAKS_MAX = 10
# Space, and a byte order mark, also one that was read as Windows-1252.
_PADDING = " \t\r\n\v\f\xa0\ufeff\xef\xbb\xbf"


class Error(Exception):
    """A request failed. `code` is the node's name for the error, such as "forbidden", if a node answered."""

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code


class NotApplied(Error):
    """The request has changed nothing and never will."""


class ConditionFailed(NotApplied):
    """The key does not meet `if_revision` or `if_absent`."""


class OutcomeUnknown(Error):
    """The write may have taken effect, or may still do so."""


class Item(NamedTuple):
    key: bytes
    value: bytes
    revision: int


class Event(NamedTuple):
    key: bytes
    value: bytes | None  # None if the key was deleted
    revision: int


class Lock(NamedTuple):
    lease: str
    fence: int


class _Answer(NamedTuple):
    endpoint: str
    status: int
    etag: str  # of a watch: the revision after which it begins
    body: bytes
    # The id of the node's cluster, and of the one from which that was restored or recovered. Empty if it names none.
    cluster: str
    replaces: str
    # Of a watch, which closes both.
    stream: tuple[http.client.HTTPResponse, socket.socket] | None = None


class Client:
    """Keys and values are bytes; a str is encoded as UTF-8. Threads may share a client."""

    def __init__(
        self,
        endpoints: str | Sequence[str] = "localhost:11000",
        *,
        token: str | None = None,
        ca_file: str | None = None,
        timeout: float = 10,
    ) -> None:
        """`endpoints`: "host:port" of nodes. `ca_file` turns TLS on. No attempt begins after `timeout` seconds."""
        self._endpoints = [each.strip() for each in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not self._endpoints or any("/" in each or not each.rpartition(":")[2].isdigit() for each in self._endpoints):
            raise ValueError(f"endpoints must have the form host:port, not {endpoints!r}")
        if not 0 < timeout <= _TIMEOUT_SECONDS_MAX:
            raise ValueError(f"timeout must be more than 0 and at most {_TIMEOUT_SECONDS_MAX} seconds")
        if token and not ca_file:
            raise ValueError("a token is only sent over TLS: give ca_file, the file ca.pem of a node")
        token = (token or "").strip().strip(_PADDING)
        if not all("!" <= character <= "~" for character in token):
            raise ValueError("the token has several lines, a space, or a character that is not ASCII: give only the token")
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._tls = _trust(ca_file) if ca_file else None
        self._timeout = timeout
        self._cluster = _ANY_CLUSTER

    def get(self, key: str | bytes) -> Item | None:
        """None if the key does not exist."""
        answer = self._request_unless("key_not_found", "GET", _path(key))
        if answer is None:
            return None
        return Item(_bytes(key), answer.body, int(answer.etag.removeprefix("W/").strip('"')))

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
        path = _path(key) + ("?" + urlencode(expiry) if expiry else "")
        answer = self._request("PUT", path, _write_headers(if_revision, if_absent), _bytes(value))
        return int(json.loads(answer.body)["revision"])

    def delete(self, key: str | bytes, *, if_revision: int | None = None) -> bool:
        """Returns whether the key existed."""
        answer = self._request("DELETE", _path(key), _write_headers(if_revision, False))
        return bool(json.loads(answer.body)["deleted"])

    def txn(self, transaction: dict[str, Any]) -> dict[str, Any]:
        """Takes and returns the JSON of `POST /v1/txn`. A comparison that does not hold is no error: see "succeeded"."""
        answer = self._request("POST", "/v1/txn", _write_headers(None, False), json.dumps(transaction).encode())
        return dict(json.loads(answer.body))

    def items(self, prefix: str | bytes = "") -> Iterator[Item]:
        """The keys that begin with `prefix`, in byte order and as of one revision."""
        answer = self._request("GET", "/v1/kv?" + urlencode({"prefix": prefix}, quote_via=quote))
        while True:
            page = json.loads(answer.body)
            for item in page["items"]:
                yield Item(_field(item, "key"), _field(item, "value"), item["revision"])
            if page["next"] is None:
                return
            # A cursor is valid only on the node that issued it.
            answer = self._request("GET", "/v1/kv?cursor=" + quote(page["next"]), only=answer.endpoint)

    def watch(self, prefix: str | bytes = "", *, key: str | bytes | None = None, since: int | None = None) -> "Watch":
        """The changes of the keys that begin with `prefix`, or of one `key`, after revision `since` or else after this call."""
        if prefix and key is not None:
            raise ValueError("give either a prefix or a key")
        keys = {"prefix": prefix} if key is None else {"key": key}
        return Watch(self, "/v1/watch?" + urlencode(keys, quote_via=quote), since)

    def grant_lease(self, ttl: int) -> str:
        """Returns the id of a lease that ends after `ttl` seconds without a `keep_alive`."""
        answer = self._request("POST", "/v1/leases", _write_headers(None, False), json.dumps({"ttl": f"{ttl}s"}).encode())
        return str(json.loads(answer.body)["lease"])

    def keep_alive(self, lease: str) -> bool:
        """Renews a lease once; its TTL counts from the start of this call. False if it has ended."""
        return self._request_unless("lease_not_found", "POST", f"/v1/leases/{lease}/keepalive") is not None

    def revoke_lease(self, lease: str) -> None:
        """Deletes the keys of a lease and releases its locks. Also succeeds if it has ended."""
        self._request_unless("lease_not_found", "DELETE", f"/v1/leases/{lease}")

    def lock(self, name: str | bytes, ttl: int, *, holder: str = "") -> Lock | None:
        """None if the lock is still taken after a third of `timeout`. Renew its lease to keep it, and revoke that to release it."""
        body = json.dumps({"ttl": f"{ttl}s", "holder": holder}).encode()
        answer = self._request_unless("locked", "POST", "/v1/locks/" + quote(name, safe=""), body)
        if answer is None:
            return None
        fields = json.loads(answer.body)
        return Lock(fields["lease"], fields["fence"])

    def _request_unless(self, code: str, method: str, path: str, body: bytes | None = None) -> _Answer | None:
        """None if the node answers with this error."""
        try:
            return self._request(method, path, body=body)
        except Error as error:
            if error.code == code:
                return None
            raise

    def _request(
        self, method: str, path: str, headers: dict[str, str] | None = None, body: bytes | None = None, only: str = ""
    ) -> _Answer:
        """Once an attempt may have taken effect, only a success makes the outcome known."""
        may_be_applied, code, failures = False, None, {}
        endpoints = [only] if only else self._endpoints
        answers: list[_Answer] = []
        for number, endpoint in enumerate(_attempts(endpoints, self._timeout)):
            if number % len(endpoints) == 0:
                # Another cluster does not know the idempotency key.
                if not may_be_applied or method == "GET":
                    self._cluster = _next_cluster(self._cluster, answers, len(endpoints))
                answers = []
            # A single endpoint is the choice of the user, whatever cluster it belongs to.
            meant = {"Vault-Cluster": self._cluster} if len(endpoints) > 1 else {}
            try:
                answer = self._send(endpoint, method, path, self._headers | meant | (headers or {}), body)
            except Error as error:
                may_be_applied |= isinstance(error, OutcomeUnknown)
                failures[endpoint] = f"{endpoint}: {error}"
                continue
            answers.append(answer)
            if answer.cluster and self._cluster == _ANY_CLUSTER:
                self._cluster = answer.cluster
            problem = {} if answer.status == 200 else _problem(answer.body)
            code = problem.get("code")
            is_final = answer.status not in _RETRIED_STATUSES and code != "wrong_cluster"
            is_final |= code == "tiebreaker" and len(endpoints) == 1
            if is_final:
                self._endpoints = [endpoint, *(other for other in self._endpoints if other != endpoint)]
            if answer.status == 200:
                return answer
            may_be_applied |= answer.status >= 500 and problem.get("applied") != "no"
            failures[endpoint] = f"{endpoint}: {answer.status} {problem['detail']}"
            if is_final:
                break
        message = "; ".join(failures.values())
        if may_be_applied and method != "GET":
            raise OutcomeUnknown(message, code)
        raise (ConditionFailed if code == "precondition_failed" else NotApplied)(message, code)

    def _send(self, endpoint: str, method: str, path: str, headers: dict[str, str], body: bytes | None) -> _Answer:
        seconds = self._timeout / _ATTEMPTS_PER_TIMEOUT
        path += f"{'&' if '?' in path else '?'}timeout={max(1, int(seconds * 1000))}ms"
        connection = (
            http.client.HTTPSConnection(endpoint, timeout=seconds + _GRACE_SECONDS, context=self._tls)
            if self._tls
            else http.client.HTTPConnection(endpoint, timeout=seconds + _GRACE_SECONDS)
        )
        failure: type[Error] = NotApplied
        stream = None
        try:
            connection.connect()
            failure, link = OutcomeUnknown, connection.sock
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            etag, cluster, replaces = (response.getheader(name, "") for name in ("ETag", "Vault-Cluster", "Vault-Replaces"))
            if response.status == 200 and path.startswith("/v1/watch?"):
                link.settimeout(_SILENCE_SECONDS_MAX)
                stream, etag = (response, link), response.getheader("Vault-Revision", "")
            return _Answer(endpoint, response.status, etag, b"" if stream else response.read(), cluster, replaces, stream)
        except (OSError, http.client.HTTPException) as error:
            raise failure(str(error)) from error
        finally:
            if not stream:
                connection.close()


class Watch(Iterator[Event]):
    """Yields every change once and in order. If its node fails, it continues on another one."""

    def __init__(self, client: Client, path: str, since: int | None) -> None:
        self._client, self._path, self._is_closed, self._reading = client, path, False, threading.Lock()
        self._events: deque[Event] = deque()
        self._answer = client._request("GET", path if since is None else f"{path}&since={since}")
        self._received = int(self._answer.etag) if since is None else since

    @property
    def revision(self) -> int:
        """All changes up to this revision have been yielded. A later watch continues with it as `since`."""
        return self._events[0].revision - 1 if self._events else self._received

    def __next__(self) -> Event:
        """After an `Error` another call tries again, unless its code is "compacted": then changes were missed."""
        with self._reading:
            breaks = 0
            while not self._events and not self._is_closed:
                if self._answer.stream is None:
                    time.sleep(_BACKOFF_SECONDS)
                    self._answer = self._client._request("GET", f"{self._path}&since={self._received}")
                    continue
                before, began, is_complete = self._received, time.monotonic(), False
                try:
                    with contextlib.suppress(OSError, http.client.HTTPException):
                        is_complete = self._receive(self._answer.stream[0])
                finally:
                    # Also after an interrupt, which loses a part of the stream.
                    if not is_complete:
                        self._disconnect()
                        self._client._endpoints = sorted(self._client._endpoints, key=self._answer.endpoint.__eq__)
                breaks = 0 if self._received > before or time.monotonic() - began > 1 else breaks + (not is_complete)
                if breaks >= _BREAKS_MAX:
                    raise NotApplied(f"{self._answer.endpoint}: the watch has ended {breaks} times in a row")
            if self._is_closed:
                self._disconnect()
                raise StopIteration
            return self._events.popleft()

    def close(self) -> None:
        """Ends the iteration, also in another thread."""
        self._is_closed = True
        if stream := self._answer.stream:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(stream[1], socket.SHUT_RDWR)
        if self._reading.acquire(blocking=False):
            self._disconnect()
            self._reading.release()

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _receive(self, response: http.client.HTTPResponse) -> bool:
        """Reads up to the end of a revision. False if the stream ends first; if the cause is final, the next one is refused."""
        events, kind = [], b""
        while (line := response.readline()).endswith(b"\n"):
            name, _, text = line.rstrip().partition(b": ")
            if name == b"event":
                kind = text
            elif name == b"data" and kind in (b"set", b"delete"):
                data = json.loads(text)
                events.append(Event(_field(data, "key"), _field(data, "value") if kind == b"set" else None, data["revision"]))
            elif name == b"id":
                self._events, self._received = deque(events), max(self._received, int(text))
                return True
        return False

    def _disconnect(self) -> None:
        stream, self._answer = self._answer.stream, self._answer._replace(stream=None)
        for part in stream or ():
            part.close()


def _trust(ca_file: str) -> ssl.SSLContext:
    path = ca_file if os.path.exists(ca_file) else os.path.expanduser(ca_file)
    with open(path, "rb") as file:
        data = file.read()
    if data.startswith(b"-----BEGIN TRUSTED"):  # OpenSSL reads this form only from a file
        return ssl.create_default_context(cafile=path)
    text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "ascii", "ignore")
    # Never empty, which would mean the authorities of the system.
    return ssl.create_default_context(cadata="\n".join(line.strip() for line in text.splitlines() if line.isascii()) + "\n")


def _attempts(endpoints: Sequence[str], seconds: float) -> Iterator[str]:
    """The endpoints in turn, until the time is up."""
    deadline = time.monotonic() + seconds
    while True:
        for endpoint in endpoints:
            yield endpoint
            if time.monotonic() + _BACKOFF_SECONDS >= deadline:
                return
        time.sleep(_BACKOFF_SECONDS)


def _next_cluster(own: str, answers: Sequence[_Answer], endpoints: int) -> str:
    """If no node of `own` has answered in a round: the cluster that replaces it, or that most endpoints belong to."""
    named = [answer.cluster for answer in answers if answer.cluster]
    if own not in named:
        for answer in answers:
            if answer.replaces == own or 2 * named.count(answer.cluster) > endpoints:
                return answer.cluster
    return own


def _write_headers(if_revision: int | None, if_absent: bool) -> dict[str, str]:
    # The same for all attempts, so the cluster applies at most one.
    headers = {"Idempotency-Key": str(uuid.uuid4())}
    if if_revision is not None:
        headers["If-Match"] = f'"{if_revision}"'
    if if_absent:
        headers["If-None-Match"] = "*"
    return headers


def _problem(body: bytes) -> dict[str, Any]:
    """The fields of an error. That of a proxy may be any text."""
    text = {"detail": body.decode(errors="replace").strip()}
    try:
        return {**text, **json.loads(body)}
    except (ValueError, TypeError):
        return text


def _bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else memoryview(text).tobytes()  # None raises TypeError.


def _path(key: str | bytes) -> str:
    return "/v1/kv/" + quote(key, safe="")


def _field(item: dict[str, str], name: str) -> bytes:
    return item[name].encode() if name in item else base64.b64decode(item[f"{name}_base64"])
