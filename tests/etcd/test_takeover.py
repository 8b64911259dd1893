"""A takeover while leases end: a pending revocation is no obstacle, and an acknowledged one holds."""

import random
import shutil
import time

import pytest

from launcher import ETCD, b64

ALL = [0, 1, 2]
EVERY_KEY = {"key": b64("\0"), "range_end": b64("\0")}
TTLS = range(3, 15)


def pytest_generate_tests(metafunc):
    if "seed" in metafunc.fixturenames:
        first = metafunc.config.option.seed
        metafunc.parametrize("seed", range(first, first + metafunc.config.option.takeovers))


def put_with_lease(site, key, ttl):
    lease = site.call(0, "lease/grant", TTL=ttl)["ID"]
    site.call(0, "kv/put", key=b64(key), lease=lease)
    return lease


@pytest.mark.mostly_waits
def test_members_stop_in_any_order_while_leases_expire(site, seed):
    site.start_all(ALL, site.cluster(*ALL), binary=ETCD)
    put_with_lease(site, "kept", 3_600)
    site.call(1, "lease/revoke", ID=put_with_lease(site, "revoked", 3_600))
    for number, ttl in enumerate([*TTLS] * 10):
        put_with_lease(site, f"short/{number}", ttl)
    site.wait_until("leases expire", lambda: "kvs" not in site.call(0, "kv/range", key=b64("short/0")))
    before = site.call(0, "kv/range", **EVERY_KEY)
    for number in random.Random(seed).sample(ALL, len(ALL)):
        site.stop(number)
        # A leader that has lost its quorum logs revocations during this time.
        time.sleep(1)

    site.start_all(ALL)
    revision = site.call(0, "kv/range", **EVERY_KEY)["header"]["revision"]
    first, *others = (site.call(number, "kv/range", **EVERY_KEY, revision=revision)["kvs"] for number in ALL)
    assert others == [first, first] and int(revision) >= int(before["header"]["revision"])
    assert first[0]["key"] == b64("kept") and all(pair in before["kvs"] for pair in first)
    site.wait_until("the other leases expire", lambda: site.call(0, "kv/range", **EVERY_KEY)["count"] == "1")


@pytest.mark.parametrize("user", ["", "--user=root:secret"])
def test_an_acknowledged_revocation_holds_although_no_database_has_it(site, user):
    site.start_all(ALL, site.cluster(*ALL), binary=ETCD)
    put_with_lease(site, "kept", 3_600)
    lease = int(put_with_lease(site, "revoked", 3_600))
    if user:
        site.enable_auth()
    for number in ALL:
        site.ctl(number, f"get kept {user}")
    site.stop(2, 1, 0)
    # The first member misses the revocation. The databases of the others lose it, as in a crash.
    for number in (1, 2):
        shutil.copy(site.home / f"m{number}/member/snap/db", site.home / f"{number}.db")
    site.start_all([1, 2], binary=ETCD)
    site.ctl(1, f"lease revoke {lease:x} {user}")
    revision = site.json(1, f"get kept {user}")["header"]["revision"]
    site.stop(1, 2)
    for number in (1, 2):
        shutil.copy(site.home / f"{number}.db", site.home / f"m{number}/member/snap/db")

    site.start_all(ALL)
    for number in ALL:
        found = site.json(number, f"get a --from-key {user}")
        assert [pair["key"] for pair in found["kvs"]] == [b64("kept")] and found["header"]["revision"] == revision
        assert "found 1 leases" in site.ctl(number, f"lease list {user}")
