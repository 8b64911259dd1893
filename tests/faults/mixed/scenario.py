"""Inflicts two rounds of random faults on five nodes, and follows their advice until the cluster is whole again.

The first node has no list of peers. The seed selects a memory limit, and two faults for each round. Disks are wiped, damaged or filled, or
they hang. Links are cut, names resolve slowly, and nodes are removed, copied or moved. The nodes restart in any order. A case fails if

- an intact majority does not serve during the faults,
- the nodes do not end as one cluster with every acknowledged write,
- a node without a fault exits, or an empty node bootstraps although a leader can contact it, or
- a voter loses its membership without a reason, a read replica votes, or a removed node returns.

A case runs `vaultdb recover` only if at least half of the voters cannot keep their IDs. Even then, every write that an intact node has must
survive. If a second cluster has formed, the case first saves a backup of it, which must have that cluster's writes.
"""

import os
import shutil

from sites import SiteNode

from mixed.cluster import Cluster, Harm
from mixed.faults import Faults
from mixed.plan import FIRST, LASTING, REPLICA, VOTERS, Plan, Round, draw
from mixed.remedies import Remedies
from supervisor import Supervisor

LARGE_VALUES = 12
LARGE_BYTES = 32 << 10
# The file system takes some of this, and a node needs 192 MiB.
DISK_MIB = 200
LITTLE_MEMORY_MIB = 256
DEAD_MEMBER_SECONDS = 8
# These pauses are longer than an empty first node listens for its cluster.
LONG_PAUSE_SECONDS = 9
LONG_PAUSE_ON_LOOPBACK_SECONDS = 2
# The faults last at least this long after the last start.
FAULT_SECONDS = 1.5
SETTINGS = {
    # Half a MiB of values then makes tables, a snapshot and a purged log.
    "VAULTDB_WAL_SEGMENT_BYTES": "64KiB", "VAULTDB_SNAPSHOT_BYTES_SINCE_LAST": "128KiB", "VAULTDB_SNAPSHOT_BYTES_TO_KEEP": "64KiB",
    # A running node finds damage soon.
    "VAULTDB_SCRUB_INTERVAL_MS": "2s",
    # Dozens of nodes share two processors.
    "VAULTDB_HEARTBEAT_INTERVAL_MS": "100ms", "VAULTDB_ELECTION_TIMEOUT_MS_MIN": "500ms", "VAULTDB_ELECTION_TIMEOUT_MS_MAX": "800ms",
    "VAULTDB_HEALTH_PROBE_INTERVAL_MS": "300ms", "VAULTDB_HEALTH_PROBE_DEGRADED_MS": "2s", "VAULTDB_HEALTH_PROBE_FAILED_MS": "10s",
}


def build(supervisor: Supervisor, plan: Plan) -> Cluster:
    site = supervisor.site
    site.settings = dict(SETTINGS)
    site.disk_mib = DISK_MIB
    # ext4 fills at once, whereas a tmpfs must clear every page. Only root can mount it.
    fills_a_disk = any(fault.kind == "fill_disk" for planned in plan.rounds for fault in planned.faults)
    site.has_ext4 = fills_a_disk and os.access("/dev/loop-control", os.W_OK)
    if plan.has_little_memory:
        site.memory_mib = LITTLE_MEMORY_MIB
    if plan.removes_dead_members:
        site.settings["VAULTDB_DEAD_MEMBER_TIMEOUT_MS"] = f"{DEAD_MEMBER_SECONDS}s"
    if plan.has_machines:
        supervisor.use_machines()
    learners = [REPLICA] if plan.has_replica else []
    # As in the README and with kubeadm, the first node has no peers.
    first, *others = supervisor.add_nodes(VOTERS + learners)
    for node in others:
        node.usual_flags = node.join_flags(first, node.name in learners)
    return Cluster(supervisor, set(learners), plan.removes_dead_members)


def form(cluster: Cluster, plan: Plan) -> None:
    first = cluster.nodes[FIRST]
    cluster.supervisor.start(first)
    for node in cluster.nodes.values():
        if node is not first:
            cluster.supervisor.announce(node, first, node.name in cluster.learners)
            cluster.supervisor.start(node)
    cluster.follow(first)
    cluster.wait("the cluster forms", Remedies(cluster, plan.has_clients).is_whole)
    for _ in range(LARGE_VALUES):
        cluster.wait("a large write succeeds", lambda: cluster.clients.write(first, cluster.id, LARGE_BYTES))
    for node in cluster.nodes.values():
        cluster.wait(f"{node.name} serves all keys", lambda node=node: cluster.clients.find_all_keys(node, cluster.id))
        if plan.has_clients:
            cluster.clients.start(node)


def run_round(cluster: Cluster, plan: Plan, planned: Round) -> set[str]:
    """Returns what the operator had to do."""
    leader = cluster.nodes[planned.leader]
    cluster.note(f"ROUND with {leader.name} as the leader")
    leader.run("leader", "move", leader.member_name, "--endpoints", leader.address)
    cluster.harm = Harm(settled_keys=set(cluster.clients.in_real_cluster))
    cluster.supervisor.restarts.clear()
    faults = Faults(cluster)
    for fault in planned.faults:
        faults.inflict(fault)
        write_if_possible(cluster, planned.value_bytes)
    if planned.stops_all:
        for node in [*cluster.nodes.values(), *cluster.copies]:
            cluster.stop(node)
    for copy in cluster.copies:
        if not copy.is_switched_on:
            cluster.supervisor.start(copy, [])
    start_stopped_nodes(cluster, planned, faults.switched_off)

    outlasts_dead_members = faults.has_cut_all and plan.removes_dead_members
    if any(fault.kind in LASTING for fault in planned.faults):
        cluster.pause(DEAD_MEMBER_SECONDS + FAULT_SECONDS if outlasts_dead_members else FAULT_SECONDS)
        expect_service(cluster)
    faults.end(list(planned.starts))
    start_stopped_nodes(cluster, planned, set())

    remedies = Remedies(cluster, plan.has_clients)
    remedies.make_whole()
    tidy_up(cluster)
    return remedies.followed


def write_if_possible(cluster: Cluster, value_bytes: int) -> None:
    """One attempt is enough to leave the victims of a fault behind the others."""
    stopped = {name for name, node in cluster.nodes.items() if not node.is_switched_on}
    away = stopped | cluster.harm.unavailable | cluster.harm.removed
    if cluster.has_majority_without(away):
        cluster.clients.write(cluster.nodes[min(cluster.voters - away)], cluster.id, value_bytes)


def start_stopped_nodes(cluster: Cluster, planned: Round, staying_off: set[str]) -> None:
    for name, pause_seconds in planned.starts.items():
        node = cluster.nodes[name]
        if node.is_switched_on or name in staying_off:
            continue
        flags = node.usual_flags
        if node.data.exists():
            # A member needs this flag only once, so its role must be in its data or with its cluster.
            flags = [flag for flag in flags if flag != "--learner"]
        elif not flags and can_be_called(cluster, node):
            cluster.harm.must_not_found.add(name)
        cluster.supervisor.start(node, flags)
        if name == planned.long_pause_after:
            pause_seconds = LONG_PAUSE_SECONDS if cluster.site.network else LONG_PAUSE_ON_LOOPBACK_SECONDS
        cluster.pause(pause_seconds)


def can_be_called(cluster: Cluster, node: SiteNode) -> bool:
    """Returns whether the cluster lists this node, and has a leader and a majority that no fault will take away."""
    cluster.look()
    stopped = {name for name, other in cluster.nodes.items() if not other.is_switched_on}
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

    def serves(node: SiteNode) -> bool:
        # A removal changes who is a majority.
        if cluster.joining:
            return True
        return cluster.clients.write(node, cluster.id) and cluster.clients.find_known_keys(node, cluster.id)

    for name in sorted(cluster.voters - away):
        cluster.wait(f"{name} serves while the faults last", lambda name=name: serves(cluster.nodes[name]))


def tidy_up(cluster: Cluster) -> None:
    for copy in cluster.copies:
        cluster.stop(copy)
        copy.wipe()
        cluster.supervisor.nodes.remove(copy)
    cluster.copies.clear()
    cluster.refused_copies.clear()
    for node in cluster.nodes.values():
        for quarantine in node.files.glob("quarantined*/"):
            shutil.rmtree(quarantine, ignore_errors=True)


def run(supervisor: Supervisor, seed: str) -> str:
    plan = draw(int(seed))
    supervisor.note(", ".join(name for name, value in vars(plan).items() if value is True))
    cluster = build(supervisor, plan)
    form(cluster, plan)
    followed: set[str] = set()
    for planned in plan.rounds:
        followed |= run_round(cluster, plan, planned)
    return " and ".join(sorted(followed)) or "healed"
