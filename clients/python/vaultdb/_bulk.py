"""Runs the changes that may take several writes: copy, move and undo. Each response names the next request."""

from datetime import timedelta

from ._encoding import with_query
from ._nodes import Nodes
from ._transport import Request
from ._types import Error, NotApplied, OutcomeUnknown, Undone


async def copy(nodes: Nodes, path: str, skip_leased: bool, headers: dict[str, str]) -> int:
    """Copies or moves keys. It fails if a key that the source had at the start is missing, or if the node cannot tell."""
    is_move = path.startswith("/v1/move")
    # The dry run names the request for the first batch. Unlike one that the client composes, that can be repeated safely.
    batch = (await nodes.request(Request("POST", path + "&dry_run=true"))).json()
    expected: int = batch["keys"]
    keys = leased = missing = 0
    can_tell = True
    while batch["next"]:
        try:
            batch = (await nodes.request(Request("POST", batch["next"], headers))).json()
        except NotApplied as error:
            raise _stopped(error, keys) from None
        keys += batch["keys"]
        leased += batch["leased"]
        # The count is null after a compaction.
        can_tell = can_tell and batch["missing"] is not None
        missing += batch["missing"] or 0
        # A move stops only while it has taken no key, because a later stop would leave the folder split. The batches may also have
        # taken none because their keys had leases, which is no reason to stop.
        has_found_keys_gone = leased == 0 or missing > 0
        if is_move and keys == 0 and has_found_keys_gone:
            raise NotApplied("nothing was moved, because another client is changing this folder: wait for it, and try again", "conflict")
    done = f"{'moved' if is_move else 'copied'} only {keys} of {expected} keys"
    # The batches count no key that was created after the dry run, so equal counts prove that none is missing.
    if not can_tell and keys + leased < expected:
        raise Error(f"{done}, and the node cannot tell what has become of the others: check the target before you use it", "compacted")
    if missing:
        raise Error(f"{done}, because another client has moved or deleted {missing}: check the target before you use it", "conflict")
    if leased and not skip_leased:
        raise Error(f"{done}, because keys with a lease stay where they are: to accept that, pass skip_leased=True", "conflict")
    return keys


async def undo(nodes: Nodes, prefix: bytes | None, to: int | str | timedelta, skip_leased: bool, headers: dict[str, str]) -> Undone:
    """Without a prefix, it undoes all keys."""
    # A diff turns the time into revisions. Only with those does a repeated request leave newer writes alone.
    query = with_query("/v1/diff", prefix=prefix, limit=1, consistency="linearizable", **{"from": to})
    span = (await nodes.request(Request("GET", query))).json()
    if span.get("from_ms") == 0:
        raise NotApplied(f"{to} is not after 1970-01-01: check the year", "invalid_parameter")
    flags = {name: True for name, is_set in [("all", prefix is None), ("skip_leased", skip_leased)] if is_set}
    path = with_query("/v1/undo", prefix=prefix, to=span["from"], **{"from": span["to"]}, **flags)
    restored = deleted = already_undone = leased = 0
    is_in_doubt = False
    while path:
        try:
            report = (await nodes.request(Request("POST", path, headers))).json()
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
