"""Acquires locks."""

import asyncio
import contextlib
import json
import time
from urllib.parse import quote

from ._encoding import duration_text
from ._leases import give_back
from ._nodes import BACKOFF_SECONDS, Nodes
from ._transport import Answer, Request, Withdrawal, Withdrawn
from ._types import Error, Lock, NotApplied

# A request for a lock is repeated after these errors. None means that no node has answered.
_WAITED_OUT = (None, "locked", "no_leader", "outcome_unknown", "overloaded", "rate_limited", "starting", "tiebreaker", "wrong_cluster")
# A cancelled call waits this long for its node to confirm. The rest happens in the background.
_WITHDRAWAL_SECONDS_MAX = 1


async def wait_unless_cancelled(nodes: Nodes, name: str | bytes, ttl: float, holder: str, wait: float) -> Lock:
    """Like `wait_for_lock`, but gives back a lock that is on its way when the caller's task is cancelled."""
    withdrawal = Withdrawal()
    waiting = asyncio.create_task(wait_for_lock(nodes, name, ttl, holder, wait, withdrawal))
    try:
        await asyncio.wait([waiting])
    except asyncio.CancelledError:
        withdrawal.begin()
        settled = asyncio.Event()
        nodes.runtime.spawn(_settle(nodes, waiting), settled.set)
        await nodes.runtime.wait(settled, _WITHDRAWAL_SECONDS_MAX)
        raise
    return waiting.result()


async def _settle(nodes: Nodes, waiting: "asyncio.Task[Lock]") -> None:
    with contextlib.suppress(Error, Withdrawn, asyncio.CancelledError):
        lock = await waiting
        await give_back(nodes.ahead_of_others(), lock.lease)


async def wait_for_lock(
    nodes: Nodes, name: str | bytes, ttl: float, holder: str, wait: float, withdrawal: Withdrawal | None = None
) -> Lock:
    request = _request(name, ttl, holder)._replace(until=time.monotonic() + wait, withdrawal=withdrawal)
    needs_token = False
    while True:
        try:
            if needs_token:
                # The wait has used up the time for a new token. This request has its own, and fails if none comes.
                await nodes.request(Request("GET", request.path))
                needs_token = False
            return _to_lock(await nodes.request(request))
        except Error as error:
            if withdrawal and withdrawal.has_begun:
                raise
            needs_token = error.code == "unauthenticated" and not needs_token
            if time.monotonic() >= request.until or not (needs_token or error.code in _WAITED_OUT):
                raise (NotApplied(str(error), "locked") if error.code == "locked" else error) from None
            # The wait may have used up the time for trying other nodes.
            nodes.ask_last()
            await nodes.runtime.sleep(BACKOFF_SECONDS)


def _request(name: str | bytes, ttl: float, holder: str) -> Request:
    body = json.dumps({"ttl": duration_text(ttl), "holder": holder}).encode()
    return Request("POST", "/v1/locks/" + quote(name, safe=""), body=body)


def _to_lock(answer: Answer) -> Lock:
    fields = answer.json()
    return Lock(fields["lease"], fields["fence"])
