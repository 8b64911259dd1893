"""Sends a request to one node after the other, until one serves it or the time is up.

Invariant: a write that may have taken effect is never reported as `NotApplied`.
"""

import copy
import time
from collections.abc import Sequence

from ._login import Login
from ._runtime import Runtime
from ._tls import Tls
from ._transport import Answer, KeptConnectionClosed, Request, Transport, Withdrawn
from ._types import ConditionFailed, Error, NotApplied, OutcomeUnknown

# A request outlasts two nodes that hang. One attempt may take 60 seconds at most.
_ATTEMPTS_PER_TIMEOUT = 3
_TIMEOUT_SECONDS_MAX = 180
BACKOFF_SECONDS = 0.2
_OUT_OF_SPACE = 507
_RETRIED_STATUSES = (408, 429, 500, 502, 503, 504, _OUT_OF_SPACE)
_ANY_CLUSTER = "any"
# A wrong token is refused at once. So a node that has kept a request for a lock this long had accepted its token.
_ACCEPTED_AFTER_SECONDS = 0.5
# The cluster records these refusals under the idempotency key, so they are the outcome of all attempts.
_RECORDED_CODES = ("precondition_failed", "not_an_integer", "overflow")
# These refusals depend only on the request and on the settings of the node. The node has also refused its earlier attempts.
_MALFORMED_CODES = ("invalid_key", "invalid_json", "key_too_large", "value_too_large", "body_too_large")


class _Failures:
    """What the failed attempts of one request have shown."""

    def __init__(self, request: Request) -> None:
        self._request = request
        # An attempt on these endpoints may have taken effect.
        self._in_doubt: set[str] = set()
        self._code: str | None = None
        self._last: dict[str, Error] = {}

    @property
    def may_be_applied(self) -> bool:
        return bool(self._in_doubt) and self._request.method != "GET"

    def add(self, endpoint: str, error: Error) -> None:
        if isinstance(error, OutcomeUnknown):
            self._in_doubt.add(endpoint)
        self._code = error.code or self._code
        self._last[endpoint] = error

    def add_refusal(self, answer: Answer) -> str | None:
        """Returns the code of the refusal."""
        problem = answer.problem()
        self._code = problem.get("code")
        is_unknown = answer.status >= 500 and problem.get("applied") != "no"
        self.add(answer.endpoint, (OutcomeUnknown if is_unknown else NotApplied)(f"{answer.status} {problem['detail']}", self._code))
        if self._code in _RECORDED_CODES and "Idempotency-Key" in self._request.headers:
            self._in_doubt.clear()
        elif self._code in _MALFORMED_CODES:
            self._in_doubt.discard(answer.endpoint)
        return self._code

    def error(self) -> Error:
        code = self._code
        # If the nodes that refused the token are down by now, this is an outage. The token may have been renewed since.
        if code == "unauthenticated" and all(error.code != code for error in self._last.values()):
            code = None
        message = "; ".join(f"{endpoint}: {error}" for endpoint, error in self._last.items())
        if self.may_be_applied:
            return OutcomeUnknown(message, code)
        return (ConditionFailed if code == "precondition_failed" else NotApplied)(message, code)


class Nodes:
    def __init__(self, runtime: Runtime, endpoints: str | Sequence[str], login: Login, tls: Tls | None, timeout: float) -> None:
        given = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        self._endpoints = [_address(each.strip(), tls is not None) for each in given]
        if not self._endpoints or any("/" in each or not each.rpartition(":")[2].isdigit() for each in self._endpoints):
            raise ValueError(f"endpoints must have the form host:port, not {endpoints!r}")
        if not 0 < timeout <= _TIMEOUT_SECONDS_MAX:
            raise ValueError(f"timeout must be more than 0 and at most {_TIMEOUT_SECONDS_MAX} seconds")
        if login.token and not tls:
            raise ValueError("a token is only sent over TLS: give ca_file, the file ca.pem of a node")
        # In etcd's place, a node may have users without TLS.
        if login.sign_in and not tls and not all(each.strip().startswith("http://") for each in given):
            raise ValueError("a password is only sent over TLS: give ca_file. For a node without TLS, begin its address with http://")
        self.runtime = runtime
        self.transport = Transport(runtime, self._endpoints, tls)
        self._login = login
        self._timeout = timeout
        self._takes_turns = True
        self._cluster = _ANY_CLUSTER

    def within(self, seconds: float) -> "Nodes":
        """A copy whose timeout is at most this long."""
        hurried = copy.copy(self)
        hurried._timeout = min(self._timeout, seconds)
        return hurried

    def ahead_of_others(self) -> "Nodes":
        """A copy whose requests do not wait for a turn."""
        urgent = copy.copy(self)
        urgent._takes_turns = False
        return urgent

    def only(self, endpoint: str) -> "Nodes":
        """A copy for a request that no other endpoint can serve."""
        single = copy.copy(self)
        single._endpoints = [endpoint]
        return single

    def ask_last(self, endpoint: str = "") -> None:
        """Moves an endpoint to the end of the list; by default the first one."""
        self._endpoints = sorted(self._endpoints, key=(endpoint or self._endpoints[0]).__eq__)

    async def request_unless(self, code: str, request: Request) -> Answer | None:
        """None if the node answers with this error."""
        try:
            return await self.request(request)
        except Error as error:
            if error.code == code:
                return None
            raise

    async def request(self, request: Request) -> Answer:
        # Waiters for a lock would take all turns, and leave none for its holder.
        if request.until or not self._takes_turns:
            return await self._try_all(request)
        end_turn = await self.runtime.take_turn(self._timeout)
        try:
            return await self._try_all(request)
        finally:
            end_turn()

    async def _try_all(self, request: Request) -> Answer:
        endpoints = self._endpoints
        deadline = time.monotonic() + self._timeout
        failures = _Failures(request)
        while True:
            refusals = []
            for endpoint in endpoints:
                if answer := await self._try_one(endpoint, request, failures):
                    if answer.status == 200:
                        self._ask_first(endpoint)
                        return answer
                    if self._is_final(answer.status, failures.add_refusal(answer)):
                        self._ask_first(endpoint)
                        raise failures.error()
                    refusals.append(answer)
                if time.monotonic() + BACKOFF_SECONDS >= deadline:
                    raise failures.error()
            # Only one node's disk may be full. If all nodes say so, waiting does not help.
            if refusals and all(refusal.status == _OUT_OF_SPACE for refusal in refusals):
                raise failures.error()
            await self.runtime.sleep(BACKOFF_SECONDS)
            # Another cluster does not know the idempotency key.
            if not failures.may_be_applied:
                self._cluster = _next_cluster(self._cluster, refusals, len(endpoints))

    async def _try_one(self, endpoint: str, request: Request, failures: _Failures) -> Answer | None:
        """None if the endpoint does not answer."""
        if request.withdrawal and request.withdrawal.has_begun:
            raise Withdrawn
        # A single endpoint is the choice of the user, whatever cluster it belongs to.
        headers = {"Vault-Cluster": self._cluster} if len(self._endpoints) > 1 else {}
        try:
            try:
                answer = await self._send_signed_in(endpoint, request, headers)
            except KeptConnectionClosed as error:
                failures.add(endpoint, error)
                answer = await self._send_signed_in(endpoint, request, headers)
        except Error as error:
            failures.add(endpoint, error)
            return None
        if answer.cluster and self._cluster == _ANY_CLUSTER:
            self._cluster = answer.cluster
        return answer

    def _is_final(self, status: int, code: str | None) -> bool:
        if status == 401:
            return not self._login.awaits_renewal
        if code == "tiebreaker":
            return len(self._endpoints) == 1
        return status not in _RETRIED_STATUSES and code != "wrong_cluster"

    def _ask_first(self, endpoint: str) -> None:
        self._endpoints = sorted(self._endpoints, key=endpoint.__ne__)

    async def _send_signed_in(self, endpoint: str, request: Request, headers: dict[str, str]) -> Answer:
        """If the token is refused, gets a new one and sends the request once more."""
        login = self._login
        for is_last in (not login.is_renewable, True):
            if not (token := login.token) and login.sign_in:
                session = await self._sign_in(endpoint, login.sign_in, headers)
                if session.status != 200:
                    return session
                token = login.token = session.json()["token"]
            sent = time.monotonic()
            answer = await self._send(endpoint, request, headers | ({"Authorization": f"Bearer {token}"} if token else {}))
            has_waited = request.until > 0 and time.monotonic() - sent >= _ACCEPTED_AFTER_SECONDS
            login.was_accepted |= has_waited or answer.status in (200, 404, 409, 412)
            if answer.status != 401 or is_last:
                break
            login.read_again()
        return answer

    async def _sign_in(self, endpoint: str, body: bytes, headers: dict[str, str]) -> Answer:
        """Whatever becomes of this, the request that waits for it is not applied."""
        try:
            answer = await self._send(endpoint, Request("POST", "/v1/sessions", body=body), headers)
        except OutcomeUnknown as error:
            raise NotApplied(str(error)) from error
        if answer.status >= 500:
            problem = answer.problem()
            raise NotApplied(f"{answer.status} {problem['detail']}", problem.get("code"))
        return answer

    async def _send(self, endpoint: str, request: Request, headers: dict[str, str]) -> Answer:
        return await self.transport.send(endpoint, request, headers, self._timeout / _ATTEMPTS_PER_TIMEOUT)


def _address(endpoint: str, is_tls: bool) -> str:
    scheme, _, address = endpoint.rpartition("://")
    if scheme not in ("", "https" if is_tls else "http"):
        raise ValueError(f"{endpoint}: https:// needs ca_file or ssl_context, and http:// can have neither")
    address = address.removesuffix("/")
    if scheme and not address.rpartition(":")[2].isdigit():
        return address + (":443" if is_tls else ":80")
    return "localhost" + address if address.startswith(":") else address


def _next_cluster(own: str, answers: Sequence[Answer], endpoints: int) -> str:
    """If no node of `own` has answered in a round: the cluster that replaces it, or that most endpoints belong to."""
    named = [answer.cluster for answer in answers if answer.cluster]
    if own not in named:
        for answer in answers:
            if answer.replaces == own or 2 * named.count(answer.cluster) > endpoints:
                return answer.cluster
    return own
