"""Makes one attempt of a request on one node, over a kept connection or a new one."""

import json
import time
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from ._connection import Connection
from ._pool import Pool
from ._runtime import Runtime
from ._tls import Tls
from ._types import NotApplied, OutcomeUnknown

# How much longer than the node the client waits, so that it gets the node's own error.
_GRACE_SECONDS = 1
_LOCK_WAIT_SECONDS_MAX = 60


class Withdrawn(Exception):
    """A request was not sent, because its caller has withdrawn it."""


class Withdrawal:
    """Ends a request that waits on a node, without losing a response that is on its way."""

    def __init__(self) -> None:
        self.has_begun = False
        # That of the attempt in progress.
        self.connection: Connection | None = None

    def begin(self) -> None:
        self.has_begun = True
        if self.connection:
            self.connection.stop_sending()


class Request(NamedTuple):
    method: str
    path: str
    headers: Mapping[str, str] = MappingProxyType({})
    body: bytes = b""
    # A request for a lock waits until this monotonic time.
    until: float = 0
    # The caller reads the body of a success itself.
    is_stream: bool = False
    withdrawal: Withdrawal | None = None


class Answer(NamedTuple):
    endpoint: str
    status: int
    headers: dict[str, str]
    body: bytes
    # The caller of a request for a stream closes this.
    stream: Connection | None = None

    @property
    def cluster(self) -> str:
        """The id of the node's cluster. It is empty if the node names none."""
        return self.headers.get("vault-cluster", "")

    @property
    def replaces(self) -> str:
        """The id of the cluster from which the node's was restored or recovered."""
        return self.headers.get("vault-replaces", "")

    def json(self) -> Any:
        return json.loads(self.body)

    def problem(self) -> dict[str, Any]:
        """The fields of an error. That of a proxy may be any text."""
        text = {"detail": self.body.decode(errors="replace").strip()}
        try:
            return {**text, **self.json()}
        except (ValueError, TypeError):
            return text

    def check_continues(self, earlier: "Answer") -> None:
        """Raises an error if the revisions of an earlier answer mean something else in the cluster of this one."""
        if self.cluster and earlier.cluster not in ("", self.cluster, self.replaces):
            if self.stream:
                self.stream.close()
            reason = "the node now belongs to another cluster, with other revisions: read the keys again"
            raise NotApplied(f"{self.endpoint}: {reason}", "compacted")


class KeptConnectionClosed(OutcomeUnknown):
    """The server has probably closed an idle connection just as the request was sent. That says nothing against its node."""


class Transport:
    def __init__(self, runtime: Runtime, endpoints: Sequence[str], tls: Tls | None) -> None:
        self._runtime = runtime
        self._tls = tls
        self._pools = {endpoint: Pool() for endpoint in endpoints}

    async def send(self, endpoint: str, request: Request, headers: dict[str, str], seconds: float) -> Answer:
        """The node gets `seconds` for its work. A failure is `NotApplied` only if nothing was sent."""
        pool = self._pools[endpoint]
        kept = pool.take(is_write=request.method != "GET")
        try:
            connection = kept or await Connection.open(self._runtime, endpoint, self._tls, seconds + _GRACE_SECONDS)
        except OSError as error:
            raise NotApplied(str(error)) from error

        wait = min(max(request.until - time.monotonic(), 0), _LOCK_WAIT_SECONDS_MAX)
        timeout_ms = max(1, int((wait if request.until else seconds) * 1000))
        path = f"{request.path}{'&' if '?' in request.path else '?'}timeout={timeout_ms}ms"
        connection.seconds = wait + seconds + _GRACE_SECONDS
        # Some proxies choose their backend by the exact text, in which clients leave the default port out.
        host = endpoint.removesuffix(":443" if self._tls else ":80")
        withdrawal = request.withdrawal or Withdrawal()
        try:
            if withdrawal.has_begun:
                raise Withdrawn
            withdrawal.connection = connection
            status, received = await connection.request(request.method, path, {"Host": host, **headers, **request.headers}, request.body)
            if request.is_stream and status == 200:
                return Answer(endpoint, status, received, b"", connection)
            body = await connection.read_body()
        except OSError as error:
            connection.close()
            # The other connections to this node have probably met the same fate.
            pool.clear()
            was_closed = kept is not None and not isinstance(error, TimeoutError)
            raise (KeptConnectionClosed if was_closed else OutcomeUnknown)(str(error)) from error
        except BaseException:
            # After an interrupt or a cancellation, the next request would get the response to this one.
            connection.close()
            raise
        finally:
            withdrawal.connection = None
        if withdrawal.has_begun:
            connection.close()
        else:
            pool.give_back(connection)
        return Answer(endpoint, status, received, body)

    def close(self) -> None:
        for pool in self._pools.values():
            pool.clear()
