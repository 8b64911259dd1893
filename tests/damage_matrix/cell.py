"""Runs one cell of the matrix, or makes the data with which all begin: cell.py BINARY FOLDER template|FILE,WAY,VICTIMS,WHEN

The last line of its output is the outcome, and the seconds from the damage to it.
"""

import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import damage
from nodes import DISK_BYTES, NODES, UNFIT, Nodes, value_of

LARGE, SMALL = 64 << 10, 100
# The promises of a voter are in these. A majority that has lost them needs an operator.
VITAL = ("identity", "last-segment")


def make_template(nodes, template):
    nodes.spawn_all()
    while min(nodes.bytes_to_fill(node) for node in NODES) > 0 or len(nodes.written) * LARGE < DISK_BYTES * 0.45:
        nodes.write(8, LARGE)
    nodes.wait("all nodes have the data", lambda: all(map(nodes.serves_all, NODES)))
    nodes.kill(NODES)
    template.mkdir()
    subprocess.run(["cp", "-a", *map(nodes.data, NODES), template], check=True)
    (template / "keys").write_text("\n".join(nodes.written))
    return "made", 0


def start_from(nodes, template, kind):
    subprocess.run(["cp", "-a", *template.glob("node*"), nodes.directory], check=True)
    nodes.written = {key: value_of(key) for key in (template / "keys").read_text().split()}
    nodes.spawn_all()
    places = [template / f"node{node}" for node in NODES]
    if kind == "snapshot":
        places = list(map(nodes.data, NODES))
        nodes.wait("all have a snapshot", lambda: nodes.put(0, LARGE) and all(any(place.glob("snapshots/[0-9]*")) for place in places))
    older = [retried(nodes, damage.older_content, kind, place) for place in places]
    nodes.write(20, LARGE)
    nodes.write(20, SMALL)
    nodes.wait("all nodes have the data", lambda: all(nodes.put(node, SMALL) for node in NODES) and all(map(nodes.serves_all, NODES)))
    for node in NODES:
        subprocess.run(["fallocate", "-l", str(max(1, nodes.bytes_to_fill(node))), nodes.data(node) / "other-data"], check=True)
    return older


def retried(nodes, action, *arguments):
    """A running node may remove a file while it is chosen."""
    def attempt():
        try:
            return action(*arguments)
        except FileNotFoundError:
            return None

    return nodes.wait("a file stays", attempt)


def settle(nodes):
    """Reads and writes until all nodes have verified all their data. Returns False if they give up instead."""
    # A verification that ends now may have begun before the damage, so two must end.
    scrubs, since = [set() for _ in NODES], time.time()
    log_sizes = [Path(nodes.log(node)).stat().st_size for node in NODES]

    def outcome():
        logs = [Path(nodes.log(node)).read_bytes()[log_sizes[node]:] for node in NODES]
        # A node that found its damage while the other one still ran has begun its rebuild. It waits instead of exiting.
        exited = {node for node in NODES if b"fatal error: no majority" in logs[node]}
        waiting = {node for node in NODES if b"This node has quarantined its data" in logs[node]}
        if exited and len(exited | waiting) >= 2:
            return "stopped"
        works = [nodes.put(node, SMALL) for node in NODES]
        for node in NODES:
            scrubs[node] |= {at for at in [nodes.last_scrub(node)] if at > since}
        is_whole = all(works) and all(len(ends) >= 2 for ends in scrubs) and nodes.leader() is not None
        return "healed" if is_whole and all(map(nodes.serves_all, NODES)) else None

    return nodes.wait("the cluster heals or stops", outcome) == "healed"


def follow_remedy(nodes, victims):
    nodes.kill(NODES)
    checks = [nodes.run("check", nodes.data(node)) for node in NODES]
    assert all(checks[node].returncode == UNFIT and "vaultdb recover" in checks[node].stdout for node in victims), checks
    ends = {node: re.search(r"last_log: (\d+)-(\d+)", checks[node].stdout) for node in NODES}
    ranked = sorted((node for node in NODES if ends[node]), key=lambda node: tuple(map(int, ends[node].groups())), reverse=True)
    recover = ("recover", "--force-new-cluster", "--yes", "-id")
    survivor = next(node for node in ranked if nodes.run(*recover, f"node{node}", nodes.data(node)).returncode == 0)
    for node in NODES:
        if node != survivor:
            # The mount point itself stays.
            shutil.rmtree(nodes.data(node), ignore_errors=True)
        nodes.restart(node)
    assert settle(nodes), "the remedy has not helped"


def run_cell(nodes, template, kind, way, who, when):
    older = start_from(nodes, template, kind)
    leader = nodes.wait("all agree on a leader", nodes.leader)
    assert not any(nodes.exits), "a node has exited before the damage"
    victims = {"leader": [leader], "follower": [(leader + 1) % 3], "majority": [leader, (leader + 1) % 3]}[who]
    on_all_nodes, began = dict(nodes.written), time.monotonic()

    def harm(node):
        damage.WAYS[way](damage.FILES[kind](nodes.data(node)), older[node])
        return True

    if when == "stopped":
        nodes.kill(victims)
        for node in victims:
            harm(node)
            nodes.restart(node)
    else:
        for node in victims:
            retried(nodes, harm, node)
    for node in victims:
        nodes.serves_all(node)
    has_healed, seconds = settle(nodes), time.monotonic() - began
    if has_healed:
        # This shows damage that only a start meets.
        nodes.kill(NODES)
        for node in NODES:
            nodes.restart(node)
        assert settle(nodes), "the cluster has seemed healed, but does not start again"
    else:
        assert who == "majority" and kind in VITAL, "the cluster has stopped"
        nodes.written = on_all_nodes
        follow_remedy(nodes, victims)
    assert not any(nodes.exits[node] for node in NODES if node not in victims), "an intact node has exited"
    logs = "".join(Path(nodes.log(node)).read_text() for node in victims)
    is_rebuilt = "under a new id" in logs
    assert kind in VITAL or not is_rebuilt, "a node has given up its vote without need"
    is_repaired = "was repaired from" in logs
    return "stopped" if not has_healed else "rebuilt" if is_rebuilt else "repaired" if is_repaired else "harmless", seconds


def main(binary, folder, cell):
    folder = Path(folder)
    # A node keeps the files of a snapshot only if they would fit twice. Other data then fill the disk.
    disk_bytes = DISK_BYTES * (5 if cell.startswith("snapshot") else 1)
    nodes = Nodes(binary, folder / cell, folder / "unreadable.so", disk_bytes)
    try:
        print(*make_template(nodes, folder / "data") if cell == "template" else run_cell(nodes, folder / "data", *cell.split(",")))
    finally:
        nodes.kill(range(len(nodes.processes)))


if __name__ == "__main__":
    main(*sys.argv[1:])
