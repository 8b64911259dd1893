"""Draws what a seed does. The plan depends only on the seed; the timing of a run does not."""

import random
from dataclasses import dataclass

MIB = 1 << 20
# From docs/reference/limits.md.
KEY_BYTES_MAX = 4096
VALUE_BYTES_MAX = 3 * MIB // 2
TXN_OPERATIONS_MAX = 128
TXN_BYTES_MAX = 4 * MIB

# The file system takes some of it, and a node needs 256 MiB.
SMALL_DISK_MIB = 264
SMALL_DISK_DATA_BYTES_MAX = 48 * MIB
LARGE_DISK_MIB = 768
ROUNDS = 2

PASTS = ["new", "restored", "restored by the previous release", "upgraded", "promoted"]
REQUESTS = ["largest value", "largest transaction", "overwrite", "delete everything"]
# The share of the rounds that have each fault. Own data costs several times as much as the rest of a seed.
FAULTS = {"kill": 0.7, "foreign file": 0.35, "own data": 0.1, "slow name server": 0.3, "slow archive": 0.12}


@dataclass
class Shape:
    keys: int
    key_bytes: int
    value_bytes: int
    # "none", "one" for all keys, or one for "each" key.
    leases: str


@dataclass
class Fault:
    kind: str
    # Whose process is killed or whose disk gets the foreign file: "leader", "follower" or "all".
    victims: str
    # A single killed node stays down for the round. The name server does not answer at all.
    is_severe: bool
    kill_delay_ms: int


@dataclass
class Round:
    """The faults begin in this order, and last while the requests are sent."""

    faults: list[Fault]
    requests: list[str]


@dataclass
class Plan:
    past: str
    shape: Shape
    disk_mib: int
    rounds: list[Round]

    def has(self, kind: str) -> bool:
        return any(fault.kind == kind for each in self.rounds for fault in each.faults)


def draw_shape(dice: random.Random) -> Shape:
    leases = dice.choice(["none", "one"])
    return dice.choice([
        Shape(dice.choice([16, 32, 96]), 32, VALUE_BYTES_MAX, leases),
        Shape(dice.choice([20_000, 40_000, 80_000]), 70, 100, leases),
        # Long names take as much memory as many keys, and less time.
        Shape(dice.choice([2_000, 6_000, 20_000]), KEY_BYTES_MAX, 20, leases),
        Shape(dice.choice([1_000, 3_000]), dice.choice([70, KEY_BYTES_MAX]), 100, "each"),
    ])


def draw_round(dice: random.Random, shape: Shape, disk_mib: int) -> Round:
    kinds = [kind for kind, share in FAULTS.items() if dice.random() < share]
    if disk_mib == LARGE_DISK_MIB and "own data" in kinds:
        # It would take too long to fill.
        kinds.remove("own data")
    dice.shuffle(kinds)
    faults = [Fault(kind, dice.choice(["leader", "follower", "all"]), dice.random() < 0.5, int(100 * dice.random())) for kind in kinds]
    requests = REQUESTS if shape.leases == "none" else [*REQUESTS, "revoke"]
    return Round(faults, dice.sample(requests, 2))


def draw(seed: int) -> Plan:
    dice = random.Random(seed)
    past, shape = dice.choice(PASTS), draw_shape(dice)
    is_small = shape.keys * (shape.key_bytes + shape.value_bytes) <= SMALL_DISK_DATA_BYTES_MAX
    disk_mib = SMALL_DISK_MIB if is_small else LARGE_DISK_MIB
    return Plan(past, shape, disk_mib, [draw_round(dice, shape, disk_mib) for _ in range(ROUNDS)])
