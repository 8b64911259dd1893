"""Runs the sequence of one seed: sequence.py BINARY LIBRARY FOLDER SEED

It prints the outcome, or else the reason of the failure, the steps and the ends of the logs.
"""

import shutil
import sys
import traceback
from pathlib import Path

import clusters
import programs
from clusters import Failed

from cluster import Cluster, Harm
from faults import Faults
from network import Network
from nodes import Node, Site
from plan import FIRST, REPLICA, VOTERS, Plan, Round, draw
from remedies import Remedies

LARGE_VALUES, LARGE_BYTES = 12, 24 << 10
DEAD_MEMBER_SECONDS = 8
# These are longer than an empty first node listens for its cluster.
LONG_PAUSE_SECONDS, LONG_PAUSE_ON_LOOPBACK_SECONDS = 9, 2
# The faults last at least this long after the last start.
FAULT_SECONDS = 1.5


def build(binary: str, library: str, folder: Path, plan: Plan) -> Cluster:
    disks = folder / "disks"
    disks.mkdir()
    programs.output("mount", "-t", "tmpfs", "-o", "size=2g,mode=700", "tmpfs", disks)
    flags = ["--insecure"] if plan.has_machines else []
    if plan.removes_dead_members:
        flags += ["--dead-member-timeout", f"{DEAD_MEMBER_SECONDS}s"]
    site = Site(binary, library, folder, disks, Network(disks) if plan.has_machines else None, flags)
    learners = [REPLICA] if plan.has_replica else []
    first, *others = nodes = [Node(site, name, number) for number, name in enumerate(VOTERS + learners)]
    for node in others:
        node.usual_flags = ["-join", first.address, *(["--learner"] if node.name in learners else [])]
    return Cluster(site, nodes, set(learners), plan.removes_dead_members)


def form(cluster: Cluster, plan: Plan) -> None:
    first = cluster.nodes[FIRST]
    for node in cluster.nodes.values():
        cluster.start(node, node.usual_flags)
    cluster.id = cluster.wait("the first node founds a cluster", first.view).cluster_id
    cluster.wait("the cluster forms", Remedies(cluster, plan.has_clients).is_whole)
    for _ in range(LARGE_VALUES):
        cluster.wait("a large write succeeds", lambda: cluster.ledger.write(first, cluster.id, LARGE_BYTES))
    for node in cluster.nodes.values():
        cluster.wait(f"{node.name} serves all keys", lambda node=node: cluster.ledger.is_served_by(node, cluster.id))
        if plan.has_clients:
            cluster.ledger.start_client(node)


def run_round(cluster: Cluster, plan: Plan, planned: Round) -> set[str]:
    """Returns what the operator had to do."""
    cluster.note(f"ROUND with {planned.leader} as the leader")
    cluster.site.run("leader", "move", planned.leader, "--endpoints", cluster.nodes[planned.leader].address)
    cluster.harm = Harm(settled_keys=set(cluster.ledger.old))
    cluster.restarts.clear()
    faults = Faults(cluster)
    for fault in planned.faults:
        faults.inflict(fault)
        write_if_possible(cluster)
    if planned.stops_all:
        for node in [*cluster.nodes.values(), *cluster.copies]:
            cluster.stop(node)
    for copy in cluster.copies:
        if not copy.server:
            cluster.start(copy, [])
    start_stopped_nodes(cluster, planned, faults.switched_off)

    outlasts_dead_members = faults.has_cut_all and plan.removes_dead_members
    if cluster.harm.unavailable:
        cluster.pause(DEAD_MEMBER_SECONDS + FAULT_SECONDS if outlasts_dead_members else FAULT_SECONDS)
        expect_service(cluster)
    faults.end(list(planned.starts))
    start_stopped_nodes(cluster, planned, set())

    remedies = Remedies(cluster, plan.has_clients)
    remedies.make_whole()
    tidy_up(cluster)
    return remedies.followed


def write_if_possible(cluster: Cluster) -> None:
    """One attempt is enough to leave the victims of a fault behind the others."""
    stopped = {name for name, node in cluster.nodes.items() if not node.server}
    away = stopped | cluster.harm.unavailable | cluster.harm.removed
    if cluster.has_majority_without(away):
        cluster.ledger.write(cluster.nodes[min(cluster.voters - away)], cluster.id)


def start_stopped_nodes(cluster: Cluster, planned: Round, staying_off: set[str]) -> None:
    for name, pause_seconds in planned.starts.items():
        node = cluster.nodes[name]
        if node.server or name in staying_off:
            continue
        flags = node.usual_flags
        if node.data.exists():
            # A member needs this flag only once, so its role must be in its data or with its cluster.
            flags = [flag for flag in flags if flag != "--learner"]
        elif not flags and can_be_called(cluster, node):
            cluster.harm.must_not_found.add(name)
        cluster.start(node, flags)
        if name == planned.long_pause_after:
            pause_seconds = LONG_PAUSE_SECONDS if cluster.site.network else LONG_PAUSE_ON_LOOPBACK_SECONDS
        cluster.pause(pause_seconds)


def can_be_called(cluster: Cluster, node: Node) -> bool:
    """Returns whether the cluster lists this node, and has a leader and a majority that no fault will take away."""
    cluster.look()
    stopped = {name for name, other in cluster.nodes.items() if not other.server}
    troubled = stopped | cluster.harm.unavailable | cluster.harm.damaged
    leader = cluster.leader()
    is_led = leader is not None and leader.name not in troubled and cluster.has_majority_without(troubled)
    return is_led and node.name not in cluster.harm.unavailable | cluster.joining


def expect_service(cluster: Cluster) -> None:
    """While the faults last, a majority that has its logs and one intact state must serve. That may need a repair."""
    harm = cluster.harm
    away = harm.unavailable | harm.forgetful | harm.removed
    if not cluster.has_majority_without(away) or not cluster.voters - away - harm.damaged:
        return

    def serves(node: Node) -> bool:
        # A removal changes who is a majority.
        if cluster.joining:
            return True
        return cluster.ledger.write(node, cluster.id) and cluster.ledger.is_served_by(node, cluster.id, only_old=True)

    for name in sorted(cluster.voters - away):
        cluster.wait(f"{name} serves while the faults last", lambda name=name: serves(cluster.nodes[name]))


def tidy_up(cluster: Cluster) -> None:
    for copy in cluster.copies:
        cluster.stop(copy)
        copy.wipe()
    cluster.copies.clear()
    cluster.refused_copies.clear()
    for node in cluster.nodes.values():
        for quarantine in node.data.glob("quarantined*/"):
            shutil.rmtree(quarantine, ignore_errors=True)


def main(binary: str, library: str, folder: str, seed: str) -> int:
    plan = draw(int(seed))
    cluster = build(binary, library, Path(folder), plan)
    cluster.note(f"machines: {plan.has_machines}, clients: {plan.has_clients}, flags of all nodes: {cluster.site.flags}")
    followed: set[str] = set()
    try:
        form(cluster, plan)
        for planned in plan.rounds:
            followed |= run_round(cluster, plan, planned)
    except Exception as error:
        print(error if isinstance(error, Failed) else traceback.format_exc())
        print(f"--- the steps\n{Path(folder, 'steps').read_text()}--- the nodes\n{cluster.describe()}")
        print("\n".join(map(clusters.log_tail, sorted(Path(folder).glob("*.log")))))
        return 1
    print(" and ".join(sorted(followed)) or "healed")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
