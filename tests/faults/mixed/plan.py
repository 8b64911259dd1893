"""Draws everything that a sequence does from its seed, so that a failure can be repeated."""

import random
from dataclasses import dataclass

VOTERS = [f"node{number}" for number in range(5)]
FIRST = VOTERS[0]
REPLICA = "replica"
# A node gives up after three rebuilds within an hour.
ROUNDS = 2

# Each kind of fault has a weight, and the numbers of nodes that it may hit.
FAULTS = {
    "wipe": (5, [1, 2, 2, 2, 3]),
    "damage": (6, [1, 2, 2, 3]),
    "hang": (3, [1, 1, 2]),
    "fill_disk": (4, [1, 2, 3, 5]),
    "slow_names": (2, [0]),
    "switch_off": (1, [1, 2]),
    "remove": (2, [1]),
    "copy": (1, [1]),
    "isolate": (2, [1, 2]),
    "cut_link": (1, [2]),
    "cut_all": (1, [0]),
    "new_machine": (3, [1, 1, 2]),
    "move_disk": (1, [1, 2, 3]),
}
NEED_MACHINES = ("isolate", "cut_link", "cut_all", "new_machine", "move_disk", "slow_names")
DESTROY_DATA = ("wipe", "damage", "new_machine")
# These faults go on until the round ends them.
LASTING = ("hang", "fill_disk", "slow_names", "switch_off", "isolate", "cut_link", "cut_all")
# The operator does these while the cluster works.
COME_FIRST = ("remove", "copy")
# The other faults need room to copy or change files.
COME_LAST = ("fill_disk",)
# The names are those of file_damage.py. The files whose damage needs other nodes are drawn more often.
FILES = {
    "identity": 4, "last-segment": 5, "table": 4, "manifest": 2, "old-segment": 1, "current": 1, "generation": 1, "snapshot": 1,
    "members": 1, "end-mark": 1,
}
WAYS = {"flipped": 4, "shortened": 1, "zeroed": 1, "deleted": 1, "eio": 1}
VALUE_BYTES = [32, 32, 32, 1500 << 10]
PAUSES_SECONDS = [0, 0, 0, 0.1, 0.5]


@dataclass
class Fault:
    kind: str
    victims: list[str]
    # Whether a victim that must stop gets SIGTERM instead of SIGKILL.
    is_clean: bool
    # The rest is only for damage, which has a file for each victim.
    files: list[str]
    way: str
    while_running: bool


@dataclass
class Round:
    leader: str
    faults: list[Fault]
    # The value that is written after each fault has this size.
    value_bytes: int
    stops_all: bool
    # Every node is listed, with the pause after its start. Those that still run are left out when it is their turn.
    starts: dict[str, float]
    # After the start of this node, the pause is long enough for an empty first node to found a cluster.
    long_pause_after: str | None


@dataclass
class Plan:
    # Without machines, the nodes share the loopback interface, as in the README.
    has_machines: bool
    has_replica: bool
    removes_dead_members: bool
    has_clients: bool
    has_little_memory: bool
    rounds: list[Round]


def draw(seed: int) -> Plan:
    dice = random.Random(seed)
    plan = Plan(
        has_machines=dice.random() < 0.7, has_replica=dice.random() < 0.3, removes_dead_members=dice.random() < 0.2,
        has_clients=dice.random() < 0.6, has_little_memory=dice.random() < 0.5, rounds=[],
    )
    plan.rounds = [draw_round(dice, plan) for _ in range(ROUNDS)]
    return plan


def draw_round(dice: random.Random, plan: Plan) -> Round:
    names = VOTERS + [REPLICA] * plan.has_replica
    faults = draw_faults(dice, plan, names)
    order = dice.sample(names, len(names))
    long_pause_after = dice.choice([None, None, dice.choice(order)])
    harmed = victims_of(faults, DESTROY_DATA)
    if harmed and dice.random() < 0.5:
        # The nodes that know least start first, and are alone for a while.
        order.sort(key=lambda name: name not in harmed)
        long_pause_after = order[len(harmed) - 1]
    return Round(
        leader=dice.choice(VOTERS), faults=faults, value_bytes=dice.choice(VALUE_BYTES), stops_all=dice.random() < 0.4,
        starts={name: dice.choice(PAUSES_SECONDS) for name in order}, long_pause_after=long_pause_after,
    )


def draw_faults(dice: random.Random, plan: Plan, names: list[str]) -> list[Fault]:
    weights = {kind: weight for kind, (weight, _) in FAULTS.items() if plan.has_machines or kind not in NEED_MACHINES}
    if plan.has_machines and plan.removes_dead_members:
        weights["cut_all"] *= 8
    while True:
        faults = []
        for kind in dice.choices(list(weights), list(weights.values()), k=2):
            faults.append(draw_fault(dice, kind, names, faults))
        if makes_sense(faults):
            return sorted(faults, key=lambda fault: (fault.kind not in COME_FIRST, fault.kind in COME_LAST))


def draw_fault(dice: random.Random, kind: str, names: list[str], earlier: list[Fault]) -> Fault:
    victims = dice.sample(names, dice.choice(FAULTS[kind][1]))
    # The first node, the replica and a removed node have rules of their own, so they are hit more often than the others.
    special = dice.choice([FIRST, FIRST, names[-1], *sorted(victims_of(earlier, ("remove",))) * 4])
    if victims and special not in victims and dice.random() < 0.6:
        victims[0] = special
    is_damage = kind == "damage"
    files = dice.choices(list(FILES), list(FILES.values()), k=len(victims)) if is_damage else []
    (way,) = dice.choices(list(WAYS), list(WAYS.values()))
    return Fault(kind, victims, is_clean=dice.random() < 0.5, files=files, way=way, while_running=is_damage and dice.random() < 0.25)


def victims_of(faults: list[Fault], kinds: tuple[str, ...]) -> set[str]:
    return {name for fault in faults if fault.kind in kinds for name in fault.victims}


def makes_sense(faults: list[Fault]) -> bool:
    removed = victims_of(faults, ("remove",))
    # Without an intact copy, there is nothing to check.
    spares_a_voter = bool(set(VOTERS) - removed - victims_of(faults, DESTROY_DATA))
    # To empty the directory of a removed node is the way to add it again.
    stays_removed = not removed & victims_of(faults, ("wipe", "new_machine", "copy"))
    repeats_a_chore = faults[0].kind == faults[1].kind and faults[0].kind in COME_FIRST and faults[0].victims == faults[1].victims
    return spares_a_voter and stays_removed and not repeats_a_chore
