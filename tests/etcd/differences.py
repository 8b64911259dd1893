"""Where VaultDB deliberately differs from etcd 3.5.16 and later. docs/etcd/compatibility.md explains each under the same name."""

import itertools

from aetcd import rpc

from generator import Now

PUT_A, DELETE_A = {"request_put": {"key": b"a"}}, {"request_delete_range": {"key": b"a"}}
FROM_A = {"key": b"a", "range_end": b"\0"}
DESCENDING = [("Put", {"key": b"a%02d" % n, "value": b"%d" % (9 - n // 4)}) for n in range(20)]
# Physical, so that the cleanup of etcd has run.
COMPACT = ("Compact", {"revision": Now(0), "physical": True})
WATCH_OLDEST = {"key": b"a", "start_revision": Now(0)}
OVERWRITE = [("Put", {"key": b"a", "value": b"old"}), ("Put", {"key": b"a"})]
# The name, a case that shows it, and a text that only the answer of VaultDB has.
EXAMPLES = [
    ("Sizes", [("Put", {"key": b"k" * 4097})], "Error"),
    ("Put and delete", [("Txn", {"success": [PUT_A, {"request_delete_range": FROM_A}]})], "duplicate key"),
    ("Put and delete", [("Txn", {"success": [{"request_txn": {"success": [each]}} for each in (PUT_A, DELETE_A)]})], "duplicate key"),
    ("Sorting with a limit", [*DESCENDING, ("Range", FROM_A | {"sort_target": "VALUE", "limit": 1})], "a16"),
    ("Ties", [*DESCENDING, ("Range", FROM_A | {"sort_target": "VALUE", "sort_order": "ASCEND", "limit": 1})], "a16"),
    ("Oldest revision", [*OVERWRITE, COMPACT, ("Watch", WATCH_OLDEST | {"prev_kv": True})], "old"),
    ("Watch ids", [("Watch", {"key": b"a", "start_revision": 1, "watch_id": 7})] * 2, "watch_id: 7"),
    ("Negative revisions", [("Txn", {"success": [PUT_A, {"request_range": {"key": b"a", "revision": -1}}]})], "succeeded"),
]


def applies(request, compacted):
    """Whether the answers may differ. The generator itself avoids "Sizes" and "Ties"."""
    if isinstance(request, rpc.WatchCreateRequest):
        start = request.start_revision
        # What etcd does with the first two depends on its version, and with the second also on the timing of its cleanup.
        return start < 0 or start == compacted or (request.watch_id and 0 != start < compacted)
    if isinstance(request, rpc.TxnRequest):
        return (
            any(read.revision < 0 or limits_before_sorting(read) for read in within(request, rpc.RangeRequest))
            or any(map(overlooks_conflict, within(request, rpc.TxnRequest)))
        )
    return isinstance(request, rpc.RangeRequest) and limits_before_sorting(request)


def limits_before_sorting(request):
    return request.range_end and request.limit > 0 and request.sort_target != request.KEY and request.sort_order == request.NONE


def overlooks_conflict(txn):
    for branch in (txn.success, txn.failure):
        for (first, putting), (second, deleting) in itertools.permutations(enumerate(requests(branch)), 2):
            both_nested = isinstance(putting, rpc.TxnRequest) and isinstance(deleting, rpc.TxnRequest)
            for put, delete in itertools.product(within(putting, rpc.PutRequest), within(deleting, rpc.DeleteRangeRequest)):
                if contains(delete, put.key) and (delete.range_end == b"\0" or (both_nested and first < second)):
                    return True
    return False


def contains(span, key):
    return span.key <= key and (span.range_end == b"\0" or key < (span.range_end or span.key + b"\0"))


def requests(operations):
    return [request for operation in operations for _, request in operation.ListFields()]


def within(request, kind):
    """The requests of that kind among this one and all that it contains."""
    if isinstance(request, kind):
        yield request
    if isinstance(request, rpc.TxnRequest):
        for inner in requests([*request.success, *request.failure]):
            yield from within(inner, kind)
