"""Runs the changes that may take several writes: copy, move and undo. Each response names the next request."""

from datetime import timedelta

from ._encoding import with_query
from ._nodes import Nodes
from ._transport import Request
from ._types import Error, NotApplied, OutcomeUnknown, Undone


async def copy(nodes: Nodes, path: str) -> int:
    # The dry run names the request for the first part. Unlike one that the client composes, that can be repeated safely.
    part = (await nodes.request(Request("POST", path + "&dry_run=true"))).json()
    expected = part["keys"]
    keys = leased = 0
    while part["next"]:
        try:
            part = (await nodes.request(Request("POST", part["next"]))).json()
        except NotApplied as error:
            raise _stopped(error, keys) from None
        keys += part["keys"]
        leased += part["leased"]
    if keys + leased == 0:
        raise NotApplied("the keys of the source are gone", "key_not_found")
    if keys + leased < expected and path.startswith("/v1/copy"):
        raise Error(f"copied only {keys} of {expected} keys: the others were deleted, and are no longer in the history", "compacted")
    return keys


async def undo(nodes: Nodes, prefix: str | bytes, to: int | str | timedelta) -> Undone:
    # A diff turns the time into revisions. Only with those does a repeated request leave newer writes alone.
    query = with_query("/v1/diff", prefix=prefix, limit=1, consistency="linearizable", **{"from": to})
    span = (await nodes.request(Request("GET", query))).json()
    if span.get("from_ms") == 0:
        raise NotApplied(f"{to} is not after 1970-01-01: check the year", "invalid_parameter")
    path = with_query("/v1/undo", prefix=prefix, to=span["from"], **{"from": span["to"]})
    restored = deleted = already_undone = leased = 0
    is_in_doubt = False
    while path:
        try:
            report = (await nodes.request(Request("POST", path))).json()
        except NotApplied as error:
            if is_in_doubt:
                raise OutcomeUnknown(str(error), error.code) from None
            raise _stopped(error, restored + deleted + already_undone) from None
        restored += sum(part["restored"] for part in report["parts"])
        deleted += sum(part["deleted"] for part in report["parts"])
        already_undone += report["already_undone"]
        leased += report["leased"]
        # The next request begins with the batch that has failed, and is refused if that fails again.
        is_in_doubt = (report.get("error") or {}).get("applied") == "unknown"
        path = report.get("next")
    return Undone(restored, deleted, already_undone, leased, span["to"])


def _stopped(error: NotApplied, changed_keys: int) -> Error:
    """Once a part is written, the change as a whole is no longer `NotApplied`."""
    return Error(f"stopped after {changed_keys} keys: {error}", error.code) if changed_keys else error
