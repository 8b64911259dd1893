"""VaultDB gives the same answers as etcd."""

import itertools
import pprint

import pytest

import servers
from differences import COMPACT, EXAMPLES, WATCH_OLDEST
from generator import Generator
from oracle import Oracle
from session import REQUESTS
from shrinker import shrink

# They run in parallel, each with servers of its own.
PARTS = 4
# With this many requests, each of the outcomes occurs.
COVERING_REQUESTS = 10_000
OUTCOMES = set(REQUESTS) | {
    f"etcdserver: {error}" for error in (
        "key is not provided", "key not found", "value is provided", "requested lease not found",
        "lease is provided", "lease already exists", "too large lease TTL",
        "duplicate key given in txn request", "too many operations in txn request",
        "mvcc: required revision has been compacted", "mvcc: required revision is a future revision",
    )
}


@pytest.mark.background
@pytest.mark.parametrize("part", range(PARTS))
def test_random_requests_get_equal_answers(part, pytestconfig):
    requests = pytestconfig.option.requests / PARTS
    cases = (Generator(f"{pytestconfig.option.seed}/{part}/{number}").case() for number in itertools.count())
    with Oracle() as oracle:
        while oracle.outcomes.total() < requests:
            case = next(cases)
            if mismatch := oracle.mismatch(case):
                pytest.fail(explain(oracle, case, mismatch), pytrace=False)
    if requests >= COVERING_REQUESTS:
        assert set(oracle.outcomes) >= OUTCOMES and oracle.events > 0


def explain(oracle, case, mismatch):
    if not oracle.mismatch(case):
        return f"{mismatch}\nOn new servers this case passes: it depends on earlier cases or on timing."
    case = shrink(case, oracle.mismatch)
    return f"The smallest case:\n{pprint.pformat(case, width=120)}\n{oracle.mismatch(case) or mismatch}"


def test_new_stores_give_equal_answers():
    reads = [(call, {"key": b"a", field: revision}) for call, field in [("Range", "revision"), ("Watch", "start_revision")] for revision in range(3)]
    with Oracle(strict=True) as oracle:
        mismatch = oracle.mismatch([*reads, ("DeleteRange", {"key": b"a"}), ("Txn", {}), ("Compact", {"revision": 1}), *reads], setup=[])
    assert not mismatch, mismatch


def test_watch_from_the_oldest_revision_gets_its_delete_from_both():
    with Oracle(strict=True) as oracle:
        mismatch = oracle.mismatch([("Put", {"key": b"a"}), ("DeleteRange", {"key": b"a"}), COMPACT, ("Watch", WATCH_OLDEST)])
    assert not mismatch, mismatch


def test_planted_difference_is_found_and_shrunk():
    case = Generator(1).case()[:10]
    case.insert(5, ("Put", {"key": b"a", "value": b"v" * 20_000, "prev_kv": True}))
    with Oracle(lambda: servers.etcd(ETCD_MAX_REQUEST_BYTES="20000")) as oracle:
        assert shrink(case, oracle.mismatch) == [("Put", {"key": b"a", "value": b"v" * 20_000})]


def test_shrinker_keeps_steps_that_only_fail_together():
    case = Generator(1).case()
    case[20] = ("Put", {"key": b"first", "value": b"1"})
    case[200] = ("Txn", {"compare": [{}], "failure": [{}, {"request_range": {"key": b"second", "limit": 1}}]})
    assert shrink(case, lambda case: "first" in str(case) and "second" in str(case)) == [
        ("Put", {"key": b"first"}), ("Txn", {"failure": [{"request_range": {"key": b"second"}}]}),
    ]


@pytest.mark.parametrize("name, case, answer", EXAMPLES)
def test_deliberate_difference_exists_and_is_documented(name, case, answer):
    with Oracle(strict=True) as oracle:
        theirs, ours = oracle.mismatch(case).split("--- etcd")[1].split("--- VaultDB")
    assert answer in ours and answer not in theirs
    assert f"**{name}.**" in servers.PAGE.read_text()
