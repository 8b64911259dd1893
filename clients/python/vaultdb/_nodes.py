"""Sends a request to one node after the other, until one serves it or the time is up."""

import codecs
import copy
import http.client
import json
import os
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from ._login import Login
from ._types import ConditionFailed, Error, NotApplied, OutcomeUnknown

# A request outlasts two nodes that hang. One attempt may take 60 seconds at most.
_ATTEMPTS_PER_TIMEOUT = 3
_TIMEOUT_SECONDS_MAX = 180
# How much longer than the node the client waits, so that it gets the node's own error.
_GRACE_SECONDS = 1
BACKOFF_SECONDS = 0.2
_RETRIED_STATUSES = (408, 429, 500, 502, 503, 504)
_ANY_CLUSTER = "any"
# A watch hears from its node every 3 seconds.
_SILENCE_SECONDS_MAX = 10
_LOCK_WAIT_SECONDS_MAX = 60
# A wrong token is refused at once. So a node that has kept a request for a lock this long had accepted its token.
_ACCEPTED_AFTER_SECONDS = 0.5


class Answer(NamedTuple):
    endpoint: str
    status: int
    etag: str  # of a watch: the revision after which it begins
    body: bytes
    # The id of the node's cluster, and of the one from which that was restored or recovered. Empty if it names none.
    cluster: str
    replaces: str
    # Of a watch, which closes both.
    stream: tuple[http.client.HTTPResponse, socket.socket] | None = None

    def check_continues(self, earlier: "Answer") -> None:
        """Raises an error if the revisions of an earlier answer mean something else in the cluster of this one."""
        if self.cluster and earlier.cluster not in ("", self.cluster, self.replaces):
            for part in self.stream or ():
                part.close()
            reason = "the node now belongs to another cluster, with other revisions: read the keys again"
            raise NotApplied(f"{self.endpoint}: {reason}", "compacted")


class Nodes:
    def __init__(self, endpoints: str | Sequence[str], login: Login, ca_file: str | None, timeout: float) -> None:
        given = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        self._endpoints = [_address(each.strip(), bool(ca_file)) for each in given]
        if not self._endpoints or any("/" in each or not each.rpartition(":")[2].isdigit() for each in self._endpoints):
            raise ValueError(f"endpoints must have the form host:port, not {endpoints!r}")
        if not 0 < timeout <= _TIMEOUT_SECONDS_MAX:
            raise ValueError(f"timeout must be more than 0 and at most {_TIMEOUT_SECONDS_MAX} seconds")
        if login.token and not ca_file:
            raise ValueError("a token is only sent over TLS: give ca_file, the file ca.pem of a node")
        # In etcd's place, a node may have users without TLS.
        if login.sign_in and not ca_file and not all(each.strip().startswith("http://") for each in given):
            raise ValueError("a password is only sent over TLS: give ca_file. For a node without TLS, begin its address with http://")
        self._login = login
        self._tls = _trust(ca_file) if ca_file else None
        self._timeout = timeout
        self._cluster = _ANY_CLUSTER

    def within(self, seconds: float) -> "Nodes":
        """A copy whose timeout is at most this long."""
        hurried = copy.copy(self)
        hurried._timeout = min(self._timeout, seconds)
        return hurried

    def only(self, endpoint: str) -> "Nodes":
        """A copy for a request that no other endpoint can serve."""
        single = copy.copy(self)
        single._endpoints = [endpoint]
        return single

    def ask_last(self, endpoint: str = "") -> None:
        """Moves an endpoint to the end of the list; by default the first one."""
        self._endpoints = sorted(self._endpoints, key=(endpoint or self._endpoints[0]).__eq__)

    def request_unless(self, code: str, method: str, path: str, body: bytes | None = None) -> Answer | None:
        """None if the node answers with this error."""
        try:
            return self.request(method, path, body=body)
        except Error as error:
            if error.code == code:
                return None
            raise

    def request(
        self, method: str, path: str, headers: dict[str, str] | None = None, body: bytes | None = None, until: float = 0
    ) -> Answer:
        """Once an attempt may have taken effect, only a success makes the outcome known."""
        may_be_applied, code, failures = False, None, {}
        endpoints = self._endpoints
        answers: list[Answer] = []
        last_codes: dict[str, str | None] = {}
        for number, endpoint in enumerate(_attempts(endpoints, self._timeout)):
            if number % len(endpoints) == 0:
                # Another cluster does not know the idempotency key.
                if not may_be_applied or method == "GET":
                    self._cluster = _next_cluster(self._cluster, answers, len(endpoints))
                answers = []
            # A single endpoint is the choice of the user, whatever cluster it belongs to.
            meant = {"Vault-Cluster": self._cluster} if len(endpoints) > 1 else {}
            try:
                answer = self._send_signed_in(endpoint, method, path, meant | (headers or {}), body, until)
            except Error as error:
                may_be_applied |= isinstance(error, OutcomeUnknown)
                code, failures[endpoint] = error.code or code, f"{endpoint}: {error}"
                last_codes[endpoint] = error.code
                continue
            answers.append(answer)
            if answer.cluster and self._cluster == _ANY_CLUSTER:
                self._cluster = answer.cluster
            problem = {} if answer.status == 200 else _problem(answer.body)
            code = last_codes[endpoint] = problem.get("code")
            is_final = answer.status not in _RETRIED_STATUSES and code != "wrong_cluster"
            is_final |= code == "tiebreaker" and len(endpoints) == 1
            is_final &= not (answer.status == 401 and self._login.awaits_renewal)
            if is_final:
                self._endpoints = [endpoint, *(other for other in self._endpoints if other != endpoint)]
            if answer.status == 200:
                return answer
            may_be_applied |= answer.status >= 500 and problem.get("applied") != "no"
            failures[endpoint] = f"{endpoint}: {answer.status} {problem['detail']}"
            if is_final:
                break
        # If the nodes that refused the token are down by now, this is an outage. The token may have been renewed since.
        if code == "unauthenticated" and code not in last_codes.values():
            code = None
        message = "; ".join(failures.values())
        if may_be_applied and method != "GET":
            raise OutcomeUnknown(message, code)
        raise (ConditionFailed if code == "precondition_failed" else NotApplied)(message, code)

    def _send_signed_in(
        self, endpoint: str, method: str, path: str, headers: dict[str, str], body: bytes | None, until: float
    ) -> Answer:
        """If the token is refused, gets a new one and sends the request once more."""
        login = self._login
        for is_last in (not login.is_renewable, True):
            if not (token := login.token) and login.sign_in:
                session = self._sign_in(endpoint, {name: value for name, value in headers.items() if name == "Vault-Cluster"})
                if session.status != 200:
                    return session
                token = login.token = json.loads(session.body)["token"]
            sent = time.monotonic()
            answer = self._send(endpoint, method, path, headers | ({"Authorization": f"Bearer {token}"} if token else {}), body, until)
            has_waited = until > 0 and time.monotonic() - sent >= _ACCEPTED_AFTER_SECONDS
            login.was_accepted |= has_waited or answer.status in (200, 404, 409, 412)
            if answer.status != 401 or is_last:
                break
            login.read_again()
        return answer

    def _sign_in(self, endpoint: str, headers: dict[str, str]) -> Answer:
        """Whatever becomes of this, the request that waits for it is not applied."""
        try:
            answer = self._send(endpoint, "POST", "/v1/sessions", headers, self._login.sign_in, 0)
        except OutcomeUnknown as error:
            raise NotApplied(str(error)) from error
        if answer.status >= 500:
            problem = _problem(answer.body)
            raise NotApplied(f"{answer.status} {problem['detail']}", problem.get("code"))
        return answer

    def _send(self, endpoint: str, method: str, path: str, headers: dict[str, str], body: bytes | None, until: float) -> Answer:
        """`until` ends the wait of a request for a lock."""
        seconds = self._timeout / _ATTEMPTS_PER_TIMEOUT
        wait = min(max(until - time.monotonic(), 0), _LOCK_WAIT_SECONDS_MAX)
        path += f"{'&' if '?' in path else '?'}timeout={max(1, int((wait if until else seconds) * 1000))}ms"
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
            link.settimeout(wait + seconds + _GRACE_SECONDS)
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            etag, cluster, replaces = (response.getheader(name, "") for name in ("ETag", "Vault-Cluster", "Vault-Replaces"))
            if response.status == 200 and path.startswith("/v1/watch?"):
                link.settimeout(_SILENCE_SECONDS_MAX)
                stream, etag = (response, link), response.getheader("Vault-Revision", "")
            return Answer(endpoint, response.status, etag, b"" if stream else response.read(), cluster, replaces, stream)
        except (OSError, http.client.HTTPException) as error:
            raise failure(str(error)) from error
        finally:
            if not stream:
                connection.close()


def _address(endpoint: str, is_tls: bool) -> str:
    scheme, _, address = endpoint.rpartition("://")
    if scheme not in ("", "https" if is_tls else "http"):
        raise ValueError(f"{endpoint}: https:// needs ca_file, and http:// cannot have one")
    address = address.removesuffix("/")
    if scheme and not address.rpartition(":")[2].isdigit():
        return address + (":443" if is_tls else ":80")
    return "localhost" + address if address.startswith(":") else address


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
            if time.monotonic() + BACKOFF_SECONDS >= deadline:
                return
        time.sleep(BACKOFF_SECONDS)


def _next_cluster(own: str, answers: Sequence[Answer], endpoints: int) -> str:
    """If no node of `own` has answered in a round: the cluster that replaces it, or that most endpoints belong to."""
    named = [answer.cluster for answer in answers if answer.cluster]
    if own not in named:
        for answer in answers:
            if answer.replaces == own or 2 * named.count(answer.cluster) > endpoints:
                return answer.cluster
    return own


def _problem(body: bytes) -> dict[str, Any]:
    """The fields of an error. That of a proxy may be any text."""
    text = {"detail": body.decode(errors="replace").strip()}
    try:
        return {**text, **json.loads(body)}
    except (ValueError, TypeError):
        return text
