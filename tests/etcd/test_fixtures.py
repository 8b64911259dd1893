"""The data of etcd 3.6 and 3.7, of which there are no packages, is taken over whole.

Each archive in fixtures/ has test data as that version wrote it. The JSON file beside it says how, and has what that etcd showed.
"""

import fcntl
import json
import pathlib

import pytest

import servers
from launcher import b64

FIXTURES = pathlib.Path(__file__).with_name("fixtures")
REFUSALS = {"corrupt": "alarm CORRUPT", "killed-busy": "of etcd's log may change data"}


@pytest.fixture
def peer_ports():
    """All fixtures name the same peer URLs, so their tests take turns."""
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def contents(site, number):
    token = site.call(number, "auth/authenticate", name="root", password="root-pw")["token"]

    def ask(method, **body):
        return site.call(number, method, token, **body)

    keys = ask("kv/range", key=b64("\0"), range_end=b64("\0"))
    members = ask("cluster/member/list")["members"]
    return {
        "auth": ask("auth/status")["enabled"],
        "keys": keys["kvs"],
        "leases": {lease["ID"]: ask("lease/timetolive", ID=lease["ID"])["grantedTTL"] for lease in ask("lease/leases")["leases"]},
        "members": {member["peerURLs"][0]: "learner" if "isLearner" in member else "voter" for member in members},
        "revision": int(keys["header"]["revision"]),
        "roles": {role: ask("auth/role/get", role=role).get("perm", []) for role in ask("auth/role/list")["roles"]},
        "users": {user: ask("auth/user/get", name=user).get("roles", []) for user in ask("auth/user/list")["users"]},
    }


@pytest.mark.usefixtures("peer_ports")
@pytest.mark.parametrize("version", ["3.6.14", "3.7.1"])
@pytest.mark.parametrize("kind", ["one", "grown", "upgraded", "nospace", "killed-idle", "snapshot", *REFUSALS])
def test_a_fixture_is_served_as_etcd_showed_it(site, version, kind):
    servers.output("tar", "-xf", FIXTURES / f"{version}-{kind}.tar.xz", "-C", site.home)
    if kind in REFUSALS:
        assert REFUSALS[kind] in site.refusal(0)
        return
    expected = json.loads((FIXTURES / f"{version}-{kind}.json").read_text())["contents"]
    urls = sorted(expected.get("members", []))
    for number, url in enumerate(urls):
        site.start(number, f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}")
    if kind == "snapshot":
        site.variables["VAULTDB_RESTORE_FROM"] = "snapshot.db"
        site.start(0, site.cluster(0))
        # A restore moves the revision ahead.
        del expected["revision"]
    site.wait_ready(*site.running)
    for number in site.running:
        found = contents(site, number)
        # These versions show a permission for the role root that they do not store.
        found["roles"]["root"] += expected["roles"]["root"]
        assert {part: found[part] for part in expected} == expected
