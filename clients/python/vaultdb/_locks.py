"""Acquires locks."""

import asyncio
import contextlib
import json
import math
import time
from collections.abc import Awaitable, Callable
from urllib.parse import quote

from ._leases import RENEW_AT, grant, keep_alive, revoke
from ._nodes import BACKOFF_SECONDS, Nodes
from ._transport import Answer, Request
from ._types import Error, Lock, NotApplied

# A request for a lock is repeated after these errors. None means that no node has answered.
_WAITED_OUT = (
    None, "locked", "lease_not_found", "no_leader", "outcome_unknown", "overloaded", "rate_limited", "starting", "tiebreaker",
    "wrong_cluster",
)
# A cancelled call tries to revoke its lease for this long.
_REVOKE_SECONDS_MAX = 3


async def try_lock(nodes: Nodes, name: str | bytes, ttl: int, holder: str) -> Lock | None:
    """Waits for as long as one attempt of any request may take."""
    answer = await nodes.request_unless("locked", _with_body(_request(name), ttl=f"{ttl}s", holder=holder))
    return None if answer is None else _to_lock(answer)


async def ask_with_ttl(nodes: Nodes, request: Request, ttl: int, holder: str) -> Answer:
    """The node grants the lease, and renews it during the wait."""
    return await nodes.request(_with_body(request, ttl=f"{ttl}s", holder=holder))


async def ask_with_lease(nodes: Nodes, request: Request, ttl: int, holder: str) -> Answer:
    """A task can be cancelled while the lock is on its way to it. Only with a lease of its own can it then give the lock back."""
    lease = await grant(nodes, ttl)
    renewals = asyncio.create_task(_keep_renewing(nodes.ahead_of_others(), lease, ttl))
    try:
        return await nodes.request(_with_body(request, lease=lease, holder=holder))
    except (Error, asyncio.CancelledError):
        with contextlib.suppress(Error):
            await revoke(nodes.ahead_of_others().within(_REVOKE_SECONDS_MAX), lease)
        raise
    finally:
        renewals.cancel()


async def _keep_renewing(nodes: Nodes, lease: str, ttl: int) -> None:
    while True:
        await asyncio.sleep(ttl * RENEW_AT)
        # If the lease ends, the node refuses the request for the lock.
        with contextlib.suppress(Error):
            await keep_alive(nodes, lease)


async def wait_for_lock(
    nodes: Nodes, ask: Callable[[Nodes, Request, int, str], Awaitable[Answer]], name: str | bytes, ttl: int, holder: str, wait: float | None
) -> Lock:
    request = _request(name)._replace(until=time.monotonic() + (math.inf if wait is None else wait))
    needs_token = False
    while True:
        try:
            if needs_token:
                # The wait has used up the time for a new token. This request has its own, and fails if none comes.
                await nodes.request(Request("GET", request.path))
                needs_token = False
            return _to_lock(await ask(nodes, request, ttl, holder))
        except Error as error:
            needs_token = error.code == "unauthenticated" and not needs_token
            if time.monotonic() >= request.until or not (needs_token or error.code in _WAITED_OUT):
                raise (NotApplied(str(error), "locked") if error.code == "locked" else error) from None
            # The wait may have used up the time for trying other nodes.
            nodes.ask_last()
            await nodes.runtime.sleep(BACKOFF_SECONDS)


def _request(name: str | bytes) -> Request:
    return Request("POST", "/v1/locks/" + quote(name, safe=""))


def _with_body(request: Request, **fields: str) -> Request:
    return request._replace(body=json.dumps(fields).encode())


def _to_lock(answer: Answer) -> Lock:
    fields = answer.json()
    return Lock(fields["lease"], fields["fence"])
