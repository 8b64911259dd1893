"""Random cases. A case is a list of steps; a step is the name of a call and the fields of its request."""

import dataclasses
import random

STEPS_PER_CASE = 250
# Neighbors in the order of bytes, prefixes of each other, and the ends of the key space.
KEYS = [
    b"\0", b"\0\0", b"\1", b"a", b"a\0", b"a/", b"a/1", b"a/2", b"a/\xff", b"a0", b"aa", b"b", b"b/1", b"b\xff", b"c",
    "é".encode(), b"k" * 300, b"\xfe", b"\xff", b"\xff\xff",
]
VALUES = [b"", b"\0", b"1", b"10", b"2", b"\xff\xfe", b"v" * 2000]
# etcd does not define the order of keys that sort as equal. Go's sort keeps it for up to six.
STABLE_SORT_KEYS_MAX = 6
DEPTH_MAX = 3
INT64_MAX = 2**63 - 1
LEASES = [7, -1, INT64_MAX]
NEVER_GRANTED = 8
# No lease expires during a case. The last two are the limit and one more.
TTLS_SECONDS = [3600, 3600, 86_400, 9_000_000_000, 9_000_000_001]


@dataclasses.dataclass(frozen=True)
class Now:
    """A revision relative to the current one. It keeps its meaning when the shrinker removes earlier steps."""

    plus: int


class Generator(random.Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.keys = self.sample(KEYS, self.choice([2, STABLE_SORT_KEYS_MAX, STABLE_SORT_KEYS_MAX, len(KEYS)]))

    def case(self):
        weights, calls = zip(
            (26, ("Put", self.put)), (30, ("Range", self.range)), (6, ("DeleteRange", self.delete)), (24, ("Txn", self.txn)),
            (4, ("Watch", self.watch)), (0.8, ("Compact", self.compact)), (0.01, ("Crash", dict)),
            (4, ("LeaseGrant", self.grant)), (1.5, ("LeaseRevoke", self.lease_id)), (0.5, ("LeaseKeepAlive", self.lease_id)),
            (3, ("LeaseTimeToLive", self.time_to_live)), (0.5, ("LeaseLeases", dict)),
        )
        steps = [("LeaseGrant", self.grant)] * len(LEASES) + self.choices(calls, weights, k=STEPS_PER_CASE)
        return [(call, fields()) for call, fields in steps]

    def some(self, chance, **fields):
        """Each field with that chance. It is given as a list of values, or as a function."""
        return {
            name: values() if callable(values) else self.choice(values)
            for name, values in fields.items() if self.random() < chance
        }

    def key(self):
        return self.some(0.995, key=self.keys)

    def span(self, chance):
        """With that chance a range, which may be empty or reversed; otherwise one key."""
        if self.random() >= chance:
            return self.key()
        start = self.key() | self.some(0.2, key=KEYS) | self.some(0.3, key=[b"\0"])
        return start | {"range_end": self.choice([b"\0", b"\xff", self.choice(KEYS), self.choice(self.keys)])}

    def revision(self):
        if self.random() < 0.1:
            return self.choice([-1, 0, 1, INT64_MAX, Now(1), Now(2)])
        return Now(-self.randrange(self.choice([3, 10, 60])))

    def lease(self):
        return self.choice(LEASES if self.random() < 0.95 else [0, NEVER_GRANTED])

    def lease_id(self):
        return {"ID": self.lease()}

    def grant(self):
        return {"ID": self.choice(LEASES), "TTL": self.choice(TTLS_SECONDS)}

    def time_to_live(self):
        return self.lease_id() | self.some(0.8, keys=[True])

    def put(self):
        fields = self.key() | self.some(0.4, prev_kv=[True]) | self.some(0.03, ignore_value=[True], ignore_lease=[True])
        return fields | self.some(0.2 if "ignore_value" in fields else 1, value=VALUES) | self.some(0.15, lease=self.lease)

    def delete(self):
        return self.span(0.3) | self.some(0.5, prev_kv=[True])

    def range(self):
        targets = ["KEY", "VERSION", "CREATE", "MOD", "VALUE"] if len(self.keys) <= STABLE_SORT_KEYS_MAX else ["KEY"]
        filters = {f"{end}_{kind}_revision": self.revision for end in ("min", "max") for kind in ("mod", "create")}
        return (
            self.span(0.75)
            | self.some(0.35, revision=self.revision, limit=[-1, 1, 1, 2, 3, 5, 1000])
            | self.some(0.4, sort_order=["ASCEND", "DESCEND"], sort_target=targets)
            | self.some(0.1, keys_only=[True], count_only=[True], serializable=[True], **filters)
        )

    def compare(self):
        operands = {
            "VERSION": {"version": [-1, 0, 1, 2, 5]}, "CREATE": {"create_revision": self.revision},
            "MOD": {"mod_revision": self.revision}, "VALUE": {"value": VALUES}, "LEASE": {"lease": [0, *LEASES]},
        }
        target = self.choice(list(operands))
        fields = {"target": target, "result": self.choice(["EQUAL", "NOT_EQUAL", "LESS", "GREATER"])}
        # Sometimes the operand is missing, or that of another target.
        return self.span(0.25) | fields | self.some(0.9, **operands[target]) | self.some(0.03, target=list(operands))

    def operation(self, depth):
        fields = {
            "request_put": self.put, "request_range": self.range, "request_delete_range": self.delete,
            "request_txn": lambda: self.txn(depth + 1),
        }
        [name] = self.choices(list(fields), [4, 4, 1.5, 1 if depth < DEPTH_MAX else 0])
        return self.some(0.998, **{name: fields[name]})

    def txn(self, depth=1):
        txn = {
            "compare": [self.compare() for _ in range(self.choice([0, 1, 1, 2]))],
            "success": [self.operation(depth) for _ in range(self.randrange(5))],
            "failure": [self.operation(depth) for _ in range(self.randrange(3))],
        }
        # Around the limit of 128, of which a nested transaction gets only a part.
        return txn | self.some(0.004, compare=lambda: [{"key": b"a"}] * self.randint(125, 130))

    def compact(self):
        # A physical one waits for half a second.
        return {"revision": self.revision()} | self.some(0.1, physical=[True])

    def watch(self):
        # The oracle ends a watch by writing its first key, so that must be a key of this case. An empty one stands for the smallest.
        key = self.choice(self.keys)
        return (
            self.span(0.6) | {"key": b"" if key == b"\0" else key}
            | self.some(0.7, start_revision=self.revision, prev_kv=[True])
            | self.some(0.3, filters=[["NOPUT"], ["NODELETE"], ["NOPUT", "NODELETE"]], fragment=[True])
            | self.some(0.2, watch_id=[1000, 1001])
        )
