"""Users and roles give the same answers as those of etcd, and the commands in docs/operate/users.md work."""

import base64
import collections
import contextlib
import http.client
import json
import pathlib
import random
import ssl
from collections.abc import Iterator
from typing import Any

import pytest

import servers

Fields = dict[str, Any]
# Who sends it, its path in the gateway, and the request.
Step = tuple[str, str, Fields]

PASSWORD = "correct horse"
USERS, ROLES = ["ada", "bob@example.com"], ["r", "s", "t"]
# Each key has one end. etcd lists permissions with the same key in no fixed order, and may keep duplicates of them.
RANGES = {b"\0": b"a", b"a": b"c", b"b": b"", b"b\0": b"d", b"c": b"e", b"d": b"", b"e": b"\0"}
RANDOM_STEPS = 1_500
PAGE = servers.PAGE.parents[1] / "operate/users.md"
ADA = {"name": "ada", "password": PASSWORD}
SCRIPT: list[Step] = [
    *[("root", f"auth/{path}", fields) for path, fields in [
        ("enable", {}), ("user/add", {}), ("user/add", ADA), ("user/add", ADA), ("user/get", {"name": "eve"}),
        ("user/add", {"name": "cert", "options": {"no_password": True}}), ("user/list", {}), ("user/delete", {"name": "eve"}),
        ("user/changepw", {"name": "eve", "password": "p"}), ("role/add", {}), ("role/add", {"name": "r"}),
        ("role/add", {"name": "r"}), ("role/add", {"name": "s"}), ("role/list", {}), ("role/get", {"role": "root"}),
        ("role/grant", {"name": "r"}), ("role/grant", {"name": "r", "perm": {}}),
        ("role/grant", {"name": "r", "perm": {"key": b"b", "range_end": b"a"}}),
        ("role/grant", {"name": "r", "perm": {"key": b"a", "range_end": b"a"}}),
        ("role/grant", {"name": "r", "perm": {"key": b"a", "permType": "READWRITE"}}),
        ("user/grant", {"user": "eve", "role": "r"}), ("user/grant", {"user": "ada", "role": "r"}),
        ("user/delete", {"name": "root"}), ("role/delete", {"role": "root"}), ("user/revoke", {"name": "root", "role": "root"}),
    ]],
    *[("", "auth/authenticate", fields) for fields in [ADA | {"password": "wrong"}, ADA | {"name": "eve"}, ADA]],
    ("ada", "auth/user/get", {"name": "ada"}), ("ada", "auth/user/get", {"name": "root"}), ("ada", "auth/user/list", {}),
    ("ada", "auth/role/get", {"role": "r"}), ("ada", "auth/role/get", {"role": "s"}), ("ada", "auth/user/changepw", ADA),
    ("ada", "auth/user/grant", {"user": "ada", "role": "root"}), ("ada", "auth/disable", {}), ("ada", "kv/put", {"key": b"a"}),
    ("", "kv/put", {"key": b"a"}), ("root", "auth/user/changepw", ADA), ("ada", "kv/put", {"key": b"a"}),
    ("", "auth/authenticate", ADA), ("root", "auth/user/grant", {"user": "ada", "role": "root"}), ("ada", "auth/role/list", {}),
    ("root", "auth/user/delete", {"name": "ada"}), ("ada", "kv/range", {"key": b"a"}), ("root", "auth/status", {}),
]


class Gateway:
    """Keeps the session of each user who signs in."""

    def __init__(self, connection: http.client.HTTPConnection, admin_token: str) -> None:
        self.connection, self.tokens = connection, {"": "", "admin": admin_token}
        root = {"name": "root", "password": PASSWORD}
        for path, fields in [
            ("user/add", root), ("role/add", {"name": "root"}), ("user/grant", {"user": "root", "role": "root"}),
            ("enable", {}), ("authenticate", root),
        ]:
            assert "message" not in self.call("admin", f"auth/{path}", fields)

    def call(self, who: str, path: str, fields: Fields) -> Fields:
        body = json.dumps(fields, default=lambda raw: base64.b64encode(raw).decode())
        # Head and body travel apart, so this also shows that a refusal does not break the connection.
        self.connection.request("POST", f"/v3/{path}", body, {"Authorization": self.tokens[who]} if self.tokens[who] else {})
        response = self.connection.getresponse()
        answer: Fields = json.load(response)
        if "token" in answer:
            self.tokens[fields["name"]] = answer.pop("token")
        return {name: value for name, value in answer.items() if name not in ("header", "error")}


@pytest.fixture
def gateways() -> Iterator[tuple[Gateway, Gateway]]:
    with servers.etcd() as etcd, servers.vaultdb(servers.Secure) as node:
        trust = ssl.create_default_context(cafile=node.authority())
        theirs = http.client.HTTPConnection(etcd.etcd_endpoint(0), timeout=servers.WAIT_SECONDS_MAX)
        ours = http.client.HTTPSConnection(node.etcd_endpoint(0), timeout=servers.WAIT_SECONDS_MAX, context=trust)
        with contextlib.closing(theirs), contextlib.closing(ours):
            yield Gateway(theirs, ""), Gateway(ours, node.admin_token())


def compare(gateways: tuple[Gateway, Gateway], steps: list[Step]) -> collections.Counter[tuple[str, str]]:
    """Counts the paths with their errors."""
    outcomes: collections.Counter[tuple[str, str]] = collections.Counter()
    for number, step in enumerate(steps):
        theirs, ours = (gateway.call(*step) for gateway in gateways)
        assert ours == theirs, f"step {number}: {step}"
        outcomes[step[1], ours.get("message", "").removeprefix("etcdserver: ")] += 1
    return outcomes


def random_step(rng: random.Random) -> Step:
    user, role, key = rng.choice(USERS), rng.choice(ROLES), rng.choice(list(RANGES))
    granted = {"key": key, "range_end": RANGES[key]}
    keys = {"key": key, "range_end": rng.choice([b"", b"\0", *(end for end in RANGES if end > key)])}
    prev_kv = {"prev_kv": rng.random() < 0.5}
    weighted: list[tuple[int, Step]] = [
        (4, ("root", "auth/role/add", {"name": role})),
        (1, ("root", "auth/role/delete", {"role": role})),
        (16, ("root", "auth/role/grant", {"name": role, "perm": granted | {"permType": rng.randrange(3)}})),
        (4, ("root", "auth/role/revoke", {"role": role} | granted)),
        (6, ("root", "auth/user/grant", {"user": user, "role": role})),
        (2, ("root", "auth/user/revoke", {"name": user, "role": role})),
        (3, (user, "auth/user/get", {"name": user})),
        (3, (user, "auth/role/get", {"role": role})),
        (20, (user, "kv/range", keys)),
        (10, (user, "kv/put", {"key": key} | prev_kv)),
        (10, (user, "kv/deleterange", keys | prev_kv)),
        (5, (user, "kv/txn", {"compare": [keys | {"result": "LESS"}], "success": [{"request_put": {"key": key}}]})),
    ]
    return rng.choices([step for _, step in weighted], [weight for weight, _ in weighted])[0]


def test_management_gives_equal_answers(gateways: tuple[Gateway, Gateway]) -> None:
    compare(gateways, SCRIPT)


def test_random_permissions_allow_the_same(gateways: tuple[Gateway, Gateway], pytestconfig: pytest.Config) -> None:
    rng = random.Random(pytestconfig.option.seed)
    setup = [("root", f"auth/{path}", ADA | {"name": user}) for path in ("user/add", "authenticate") for user in USERS]
    outcomes = compare(gateways, setup + [random_step(rng) for _ in range(RANDOM_STEPS)])
    assert set(outcomes) >= {
        (f"kv/{path}", error) for path in ("range", "put", "deleterange", "txn") for error in ("", "permission denied")
    }


def test_commands_of_the_page_work(tmp_path: pathlib.Path) -> None:
    with servers.vaultdb(servers.Secure) as node:
        (tmp_path / "node0").symlink_to(pathlib.Path(node.authority()).parent)
        addresses = {"10.0.0.1:2379": node.etcd_endpoint(0), "10.0.0.1:11000": node.endpoint(0)}
        assert servers.run_examples(PAGE.read_text(), addresses, tmp_path) == []
