"""The steps of the demo: which fault is injected, how it is detected, and what repairs it."""

import http.client

import api
import checks
import history
import load
from experiment import SERVING_SECONDS_MAX, Experiment

# Duration of the faults that end by themselves.
HANG_SECONDS = 10
STALL_SECONDS = 4
# The network stays cut until the minority has refused a write. The maximum exceeds the limits of all waits before that.
CUT_SECONDS = 4
CUT_SECONDS_MAX = 300
# How long killed nodes stay down.
AWAY_SECONDS = 2.0
# Longer than two election timeouts, so that the leader has to hand over.
SYNC_DELAY = "2s"
# Damaged in turn.
FILES = ("rocksdb", "wal")
# A node whose files are damaged more often within an hour treats its disk as broken. It is wiped before that.
DAMAGED_MAX = 2
# This does not fit into one packet.
LARGE_VALUE = bytes(4096)
# Time limit of requests that must not succeed.
REFUSED_SECONDS_MAX = 1.0


def name(node):
    return f"node{node}"


def panic_store(run, turn):
    node = run.follower() if turn % 2 == 0 else run.leader()
    before = restarts(run, node, "store")
    run.begin(f"crashed the store of {name(node)}")
    run.inject(node, "actor_panic", component="store")
    run.wait_detected(nodes={node}, components={"store"}, seen=lambda: unhealthy(run, node, "store", before))
    run.wait_serving("serving again", lambda: run.serves(node))
    run.wait_replaced(node, "store")
    run.wait_healthy("restarted by the supervisor", node)


def hang_dispatcher(run, turn):
    node = run.leader() if turn % 2 == 0 else run.follower()
    before = restarts(run, node, "dispatcher")
    run.begin(f"froze replication on {name(node)}")
    run.inject(node, "actor_hang", component="dispatcher", duration=f"{HANG_SECONDS}s")
    run.wait_detected(nodes={node}, components={"dispatcher"}, seen=lambda: unhealthy(run, node, "dispatcher", before))
    run.wait_serving("serving again", lambda: run.serves(node))
    run.wait_replaced(node, "dispatcher")
    run.wait_healthy("restarted by the supervisor", node)


def stall_disk(run, _):
    leader = run.leader()
    run.begin(f"stalled the leader's disk for {STALL_SECONDS} s", STALL_SECONDS)
    run.inject(leader, "fsync_delay", delay=SYNC_DELAY, duration=f"{STALL_SECONDS}s")
    run.wait_detected(seen=lambda: new_leader(run, leader))
    run.wait_serving("new leader writing", lambda: new_leader(run, leader) and run.writes_succeed())
    run.wait_healthy("leadership moved away from the slow disk")


def kill_two(run, _):
    leader, other = run.leader(), run.follower()
    run.begin(f"killed the leader and {name(other)}", AWAY_SECONDS)
    run.cluster.kill_for([leader, other], AWAY_SECONDS)
    rest = set(range(run.cluster.size)) - {leader, other}
    run.wait_detected(nodes=rest, seen=lambda: new_leader(run, leader))
    run.wait_serving("writing again", run.writes_succeed)
    run.wait_healthy("a new leader; both nodes restarted and caught up")


def cut_network(run, _):
    leader, other = run.leader(), run.follower()
    minority = (leader, other)
    majority = [node for node in range(run.cluster.size) if node not in minority]
    run.begin(f"cut the leader and {name(other)} off from the others")
    for a in minority:
        for b in majority:
            run.inject(a, "peer_drop", peer=name(b), duration=f"{CUT_SECONDS_MAX}s")
            run.inject(b, "peer_drop", peer=name(a), duration=f"{CUT_SECONDS_MAX}s")
    run.wait_detected(nodes=set(majority), seen=lambda: new_leader(run, leader, majority))
    run.wait_serving("writing again", lambda: new_leader(run, leader, majority) and run.writes_succeed())
    check_refuses(run, other)
    run.end_fault(CUT_SECONDS)
    run.wait_healthy("the majority elected a leader; the minority caught up")


def corrupt_file(run, turn):
    node, file = run.any_node(), FILES[turn % len(FILES)]
    run.damaged[node] += 1
    before, rebuilt = wait_member_id(run, node), restarts(run, node, "integrity")
    run.begin(f"corrupted the {'Raft log' if file == 'wal' else 'data'} of {name(node)}")
    run.inject(node, "flip_bits", file=file)
    if file == "wal":
        # Old log entries are only read at a start.
        run.cluster.kill_for([node], 0.0)

    def noticed():
        if file == "rocksdb":
            check_listing(run, node)
        return gave_up(run, node) or unhealthy(run, node, "integrity", rebuilt) or new_member(run, node, before) or run.repair(node)

    run.wait_detected(nodes={node}, components={"integrity"}, seen=noticed)
    run.wait_serving("healed", lambda: (run.repair(node) or new_member(run, node, before)) and run.serves(node))
    run.wait_healthy("healed from a good copy", node)


def corrupt_majority(run: Experiment, _: int) -> None:
    nodes = run.random.sample(range(run.cluster.size), 3)
    run.begin(f"corrupted {', '.join(map(name, nodes))} at once")
    for node, file in zip(nodes, ("rocksdb", "wal", "rocksdb")):
        run.damaged[node] += 1
        run.inject(node, "flip_bits", file=file)
    run.wait_detected(nodes=set(nodes), components={"integrity"}, seen=lambda: gave_up(run, nodes[0]))
    run.wait_serving("all healed", lambda: all(run.repair(node) and run.serves(node) for node in nodes))
    run.wait_healthy("each kept its vote, and healed from a good copy")


def choke_leader(run: Experiment, _: int) -> None:
    leader = run.leader()
    run.begin("dropped the leader's large messages")
    run.inject(leader, "large_message_drop", duration=f"{CUT_SECONDS_MAX}s")
    # Nothing after this entry can be committed, while the heartbeats go on.
    api.call(run.cluster.ports[leader], "PUT", "/v1/kv/large?timeout=100ms", LARGE_VALUE)
    run.wait_detected(nodes={leader}, components={"cluster"}, seen=lambda: new_leader(run, leader))
    run.wait_serving("new leader writing", lambda: new_leader(run, leader) and run.serves((leader + 1) % run.cluster.size))
    run.end_fault(0.0)
    run.wait_healthy("the leader found that it cannot commit, and resigned")


def wipe_disk(run, _):
    node = run.damaged.index(max(run.damaged))
    if run.damaged[node] < DAMAGED_MAX:
        node = run.any_node()
    run.damaged[node] = 0
    before = wait_member_id(run, node)
    run.begin(f"wiped the disk of {name(node)}")
    run.cluster.kill_for([node], 0.0, wiped=True)
    others = set(range(run.cluster.size)) - {node}
    run.wait_detected(nodes=others, seen=lambda: unreachable(run, node) or new_member(run, node, before))
    run.wait_serving("rebuilt from its peers", lambda: new_member(run, node, before) and run.serves(node))
    run.wait_healthy("joined again under its old name and replaced its old vote")


STEPS = {
    "panic": panic_store,
    "hang": hang_dispatcher,
    "stall": stall_disk,
    "kill": kill_two,
    "cut": cut_network,
    "choke": choke_leader,
    "corrupt": corrupt_file,
    "majority": corrupt_majority,
    "wipe": wipe_disk,
}

# The following return a description once something is the case, else None.


def new_leader(run, leader, among=None):
    """A node other than `leader` leads."""
    for node, status in enumerate(run.watch.statuses()):
        if node != leader and (among is None or node in among) and status and status["node"]["state"] == "leader":
            return f"{name(node)} replaced {name(leader)} as leader"
    return None


def unhealthy(run, node, component, before):
    """A component is not healthy or was restarted."""
    found = component_status(run, node, component)
    if found.get("state", "healthy") != "healthy":
        return f"{name(node)}: {component} is {found['state']}: {found['reason']}"
    return f"{name(node)}: {component} was restarted" if found.get("restarts", 0) > before else None


def gave_up(run, node):
    """A node exited to be restarted."""
    found = any(exited == node and when >= run.moment for when, exited in list(run.cluster.gave_up))
    return f"{name(node)} exited" if found else None


def unreachable(run, node):
    """The leader does not reach a node."""
    member = member_status(run, node)
    return f"the leader does not reach {name(node)}" if member and not member["reachable"] else None


def new_member(run, node, before):
    """A node is a member under another id."""
    now = member_id(run, node)
    return f"{name(node)} is member {now}, was {before}" if now is not None and now != before else None


def component_status(run, node, component):
    """From the node's own status; empty if unknown."""
    status = run.watch.statuses()[node]
    found = status["health"]["components"] if status else []
    return next((each for each in found if each["name"] == component), {})


def restarts(run, node, component):
    return component_status(run, node, component).get("restarts", 0)


def member_status(run, node):
    """From the leader's status; None if unknown."""
    leader = run.watch.leader()
    status = run.watch.statuses()[leader] if leader is not None else None
    members = status["cluster"]["members"] if status else []
    return next((member for member in members if member["name"] == name(node)), None)


def member_id(run, node):
    member = member_status(run, node)
    return member["id"] if member else None


def wait_member_id(run, node):
    return run.wait(f"a leader knows {name(node)}", SERVING_SECONDS_MAX, lambda: member_id(run, node))


def check_listing(run, node):
    """Reads all keys of the load from a node with damaged files. It may refuse, but never return a wrong value."""
    try:
        for key, value in api.listing(run.cluster.ports[node], load.PREFIX, "consistency=stale", REFUSED_SECONDS_MAX):
            if value != history.value_of(key, run.token):
                raise checks.Failed(f"{name(node)} returned a value for {key} that was never written")
    except (OSError, http.client.HTTPException, ValueError):
        return


def check_refuses(run, node):
    """A node of the minority must not acknowledge a write."""
    _, state, answer = run.write(node, REFUSED_SECONDS_MAX)
    if state == history.ACKNOWLEDGED:
        raise checks.Failed(f"{name(node)} acknowledged a write without a majority")
    if answer:
        code = api.parsed(answer[1]).get("code", "")
        run.terminal.log("service", f"{name(node)}, in the minority, refuses a write: {answer[0]} {code}")
