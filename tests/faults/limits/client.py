"""Sends the writes, and records them in the ledger.

A write of unknown outcome is repeated under its Idempotency-Key until it is known, so the ledger is exact. Only a full disk can refuse
the repetition. Such a write may take effect at any time, and its keys may then have either value.
"""

import base64
import itertools
import json
import random
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from checks import Failed
from endpoint import NO_ANSWER
from ledger import Ledger
from sites import Item, SiteNode, parse_items

from limits.cluster import Cluster
from limits.plan import KEY_BYTES_MAX, MIB, TXN_BYTES_MAX, TXN_OPERATIONS_MAX, VALUE_BYTES_MAX, Shape

# The errors of docs/reference/errors.md that a permitted request may get. Any other one fails the test.
NOT_NOW = {"overloaded": 429, "no_leader": 503, "starting": 503, "read_timeout": 503, "outcome_unknown": 504, "out_of_space": 507}
LEASE_TTL = "24h"
LEASE_WRITERS = 64


def name(prefix: str, number: int, length: int) -> str:
    return f"{prefix}/{number:08}".ljust(length, "x")


def expect_documented(node: SiteNode, what: str, status: int, answer: bytes) -> dict[str, Any]:
    """Returns the problem, which is empty for a broken connection."""
    problem = json.loads(answer) if answer.startswith(b"{") else {}
    if status != NO_ANSWER and NOT_NOW.get(problem.get("code")) != status:
        raise Failed(f"{node.name} answers {what} with {status} {answer[:500]!r}")
    return problem


class Client:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.dice = random.Random(seed)
        self.text = base64.b64encode(self.dice.randbytes(2 * VALUE_BYTES_MAX)).decode()
        self.targets = itertools.cycle(cluster.voters)
        self.numbers = itertools.count()
        self.ledger = Ledger()
        self.leases: list[str] = []
        # Otherwise a refusal for lack of space must end by itself.
        self.may_lack_space = False
        # This is called before a write is repeated.
        self.on_failure: Callable[[], None] = lambda: None

    def value(self, length: int) -> str:
        start = self.dice.randrange(len(self.text) - length)
        return self.text[start:start + length]

    def send(self, method: str, path: str, body: str | None = None, ends_at: str = "") -> tuple[Any, bool]:
        """Repeats a write until it succeeds or gets the error `ends_at`. Returns the answer, and whether any outcome was unknown."""
        headers = {"Idempotency-Key": uuid.uuid4().hex} if method == "PUT" or path in ("/v1/txn", "/v1/leases") else {}
        what = f"{method} {path[:60]}"
        was_unknown = False
        for _ in self.cluster.supervisor.attempts():
            node = next(self.targets)
            status, answer = node.request(method, path, body, headers)
            if status == 200 or (ends_at and f'"code":"{ends_at}"'.encode() in answer):
                return json.loads(answer), was_unknown
            was_unknown |= expect_documented(node, what, status, answer).get("applied") != "no"
            self.on_failure()
        raise Failed(f"{what} keeps failing, at last on {node.name}: {status} {answer[:500]!r}")

    def store(self, pairs: dict[str, str], lease: str | None = None, comparisons: list[Any] | None = None) -> bool:
        """Returns False if a full disk has refused the write."""
        attached = {"lease": lease} if lease else {}
        txn = {"if": comparisons or [], "then": [{"set": {"key": key, "value": value, **attached}} for key, value in pairs.items()]}
        answer, was_unknown = self.send("POST", "/v1/txn", json.dumps(txn), "out_of_space" if self.may_lack_space else "")
        if answer.get("succeeded") is False:
            raise Failed(f"comparisons that hold have failed: {answer}")
        for key, value in pairs.items():
            if "succeeded" in answer:
                self.ledger.acknowledge(key, Item(value.encode(), lease))
            elif was_unknown:
                self.ledger.attempt(key, Item(value.encode(), lease))
        return "succeeded" in answer

    def store_with_own_lease(self, key: str, value: str) -> None:
        lease = self.send("PUT", f"/v1/kv/{key}?ttl={LEASE_TTL}", value)[0]["lease"]
        self.ledger.acknowledge(key, Item(value.encode(), lease))
        self.leases.append(lease)

    def load(self, shape: Shape) -> None:
        keys = [name("data", number, shape.key_bytes) for number in range(shape.keys)]
        if shape.leases == "each":
            with ThreadPoolExecutor(LEASE_WRITERS) as writers:
                list(writers.map(self.store_with_own_lease, keys, [self.value(shape.value_bytes) for _ in keys]))
            return
        lease = None
        if shape.leases == "one":
            lease = self.send("POST", "/v1/leases", json.dumps({"ttl": LEASE_TTL}))[0]["lease"]
            self.leases.append(lease)
        batch = min(TXN_OPERATIONS_MAX, TXN_BYTES_MAX // (shape.key_bytes + shape.value_bytes))
        for start in range(0, len(keys), batch):
            self.store({key: self.value(shape.value_bytes) for key in keys[start:start + batch]}, lease)

    def store_new(self, prefix: str, key_bytes: int, value_bytes: int) -> bool:
        return self.store({name(prefix, next(self.numbers), key_bytes): self.value(value_bytes)})

    def largest_value(self) -> None:
        self.store_new("largest", KEY_BYTES_MAX, VALUE_BYTES_MAX)

    def largest_transaction(self) -> None:
        absent = [{"key": name("absent", number, KEY_BYTES_MAX), "exists": False} for number in range(TXN_OPERATIONS_MAX)]
        value_bytes = TXN_BYTES_MAX // TXN_OPERATIONS_MAX - 2 * KEY_BYTES_MAX
        self.store({name("txn", next(self.numbers), KEY_BYTES_MAX): self.value(value_bytes) for _ in absent}, comparisons=absent)

    def overwrite(self) -> None:
        """A tiny request that replaces as much as it can."""
        self.store({key: self.value(1) for key in sorted(self.ledger.keys())[:TXN_OPERATIONS_MAX]})

    def delete_everything(self, prefix: str = "") -> None:
        keys = {"prefix": prefix} if prefix else {"all": True}
        self.send("POST", "/v1/txn", json.dumps({"then": [{"delete": keys}]}))
        self.ledger.delete(key for key in self.ledger.keys() if key.startswith(prefix))

    def revoke(self) -> None:
        if not self.leases:
            return
        lease = self.leases.pop()
        answer, was_unknown = self.send("DELETE", f"/v1/leases/{lease}", ends_at="lease_not_found")
        if "revoked" not in answer and not was_unknown:
            raise Failed(f"the lease {lease} is lost")
        self.ledger.delete(key for key, (_, its_lease) in self.ledger.acknowledged.items() if its_lease == lease)

    def fill_disks(self, disk_mib: int) -> None:
        refusals = 0
        for _ in range(2 * disk_mib):
            refusals = 0 if self.store_new("filler", 0, MIB) else refusals + 1
            if refusals == len(self.cluster.voters):
                return
        raise Failed(f"the nodes take more than their disks of {disk_mib} MiB can hold")

    def difference(self, node: SiteNode) -> str:
        status, answer = node.request("GET", "/v1/kv", headers={"Accept": "application/x-ndjson"})
        if status != 200:
            expect_documented(node, "a listing", status, answer)
            return f"the listing fails: {status} {answer[:500]!r}"
        return self.ledger.difference(parse_items(map(json.loads, answer.splitlines())), self.ledger.keys())

    def expect_keys(self, node: SiteNode) -> None:
        """Waits, because the keys of a large lease are deleted in several revisions."""
        for _ in self.cluster.supervisor.attempts():
            if not (difference := self.difference(node)):
                return
        raise Failed(f"on {node.name}, {difference}")

    def expect_writes(self) -> None:
        for node in self.cluster.voters:
            self.targets = itertools.repeat(node)
            self.store_new("probe", 0, 100)
        self.targets = itertools.cycle(self.cluster.voters)
