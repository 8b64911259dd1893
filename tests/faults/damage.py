"""Damages each kind of file in each way, on a leader, a follower and a majority, while they run and while they are stopped.

No read may be wrong, and no intact node may exit. The cluster must heal and then survive a restart. A node may lose its ID only if its
identity file or the last segment of its log is damaged. If that happens to a majority, the case follows the advice of `vaultdb check`.
"""

import itertools
import pickle
import shutil
import signal
from collections.abc import Callable
from typing import Any

import programs
from ledger import Ledger
from sites import SiteNode

import advice
import file_damage
from supervisor import Supervisor

VICTIMS = ("leader", "follower", "majority")
CELLS = [",".join(cell) for cell in itertools.product(file_damage.FILES, file_damage.WAYS, VICTIMS, ("running", "stopped"))]
# This case makes the data with which all cells begin.
TEMPLATE = "template"
LARGE_BYTES = 64 << 10
SMALL_BYTES = 100
DISK_MIB = 40
# A disk that is this full has no room for a second copy of the data.
USED_SHARE = 0.55
VALUES_SHARE_MIN = 0.45
WAIT_SECONDS_MAX = 120
SETTINGS = {
    "VAULTDB_WAL_SEGMENT_BYTES": "256KiB", "VAULTDB_SNAPSHOT_BYTES_SINCE_LAST": "1MiB", "VAULTDB_SNAPSHOT_BYTES_TO_KEEP": "1MiB",
    "VAULTDB_SCRUB_INTERVAL_MS": "1s", "VAULTDB_SCRUB_BYTES_PER_SECOND_MAX": "1GiB", "VAULTDB_CACHE_BYTES": "0",
}


class Cell:
    def __init__(self, supervisor: Supervisor) -> None:
        self.supervisor = supervisor
        self.ledger = Ledger()
        self.template = supervisor.site.folder.with_name(f"{supervisor.site.mode}-data")
        self.nodes = supervisor.add_nodes(["node0", "node1", "node2"])
        for node in self.nodes:
            # A data directory that is a mount point cannot be renamed or removed.
            node.data = node.disk.path
            node.usual_flags = node.bootstrap_flags(self.nodes)

    def make_template(self) -> str:
        self.start(self.nodes)
        self.write(int(VALUES_SHARE_MIN * (DISK_MIB << 20) / LARGE_BYTES), LARGE_BYTES)
        while min(node.disk.bytes_below(USED_SHARE) for node in self.nodes) > 0:
            self.write(8, LARGE_BYTES)
        self.supervisor.wait_for_each(self.nodes, "has the data", self.ledger.is_read_from)
        self.kill(self.nodes)
        shutil.rmtree(self.template, ignore_errors=True)
        self.template.mkdir()
        programs.output("cp", "-a", *(node.data for node in self.nodes), self.template)
        (self.template / "keys").write_bytes(pickle.dumps(self.ledger.acknowledged))
        return "made"

    def start_from_template(self, kind: str) -> dict[SiteNode, bytes]:
        """Returns an outdated content for the file of this kind on each node."""
        programs.output("cp", "-a", *self.template.glob("node*"), self.nodes[0].data.parent)
        self.ledger.acknowledged = pickle.loads((self.template / "keys").read_bytes())

        def contents() -> dict[SiteNode, bytes]:
            return {node: file_damage.older_content(kind, node.files) for node in self.nodes}

        def has_snapshot(node: SiteNode) -> bool:
            return self.ledger.write(self.nodes[0], size=LARGE_BYTES) and any(node.files.glob("snapshots/[0-9]*"))

        if kind == "snapshot":
            self.start(self.nodes)
            self.supervisor.wait_for_each(self.nodes, "has a snapshot", has_snapshot)
            older = self.retry_on_files(contents)
        else:
            older = contents()
            self.start(self.nodes)
        self.write(20, LARGE_BYTES)
        self.write(20, SMALL_BYTES)
        self.supervisor.wait_for_each(self.nodes, "takes a write", self.ledger.write)
        self.supervisor.wait_for_each(self.nodes, "has the data", self.ledger.is_read_from)
        for node in self.nodes:
            node.disk.fill(USED_SHARE)
        return older

    def run(self, kind: str, way: str, who: str, when: str) -> str:
        older = self.start_from_template(kind)
        leader = self.supervisor.wait("all agree on a leader", self.leader)
        follower = self.nodes[self.nodes.index(leader) - 2]
        victims = {"leader": [leader], "follower": [follower], "majority": [leader, follower]}[who]
        on_all_nodes = self.ledger.keys()
        self.supervisor.excuses_exit = lambda node, code: node in victims and code == advice.DAMAGED

        def harm(node: SiteNode) -> bool:
            path = file_damage.FILES[kind](node.files)
            file_damage.WAYS[way](path, older[node])
            self.supervisor.note(f"{way}: {path}")
            return True

        if when == "stopped":
            self.kill(victims)
        for node in victims:
            self.retry_on_files(lambda node=node: harm(node))
            if when == "stopped":
                self.supervisor.start(node)
        for node in victims:
            self.ledger.is_read_from(node)
        has_healed = self.settle()
        if has_healed:
            # A restart shows damage that only a start meets.
            self.kill(self.nodes)
            self.start(self.nodes)
            assert self.settle(), "the cluster has seemed healed, but does not start again"
        else:
            assert who == "majority" and kind in file_damage.VITAL_FILES, "the cluster has stopped"
            self.ledger.excuse(self.ledger.keys() - on_all_nodes)
            self.follow_remedy(victims)
            return "stopped"
        logs = "".join(node.log.read_text() for node in victims)
        if "under a new id" in logs:
            assert kind in file_damage.VITAL_FILES, "a node has given up its vote without need"
            return "rebuilt"
        return "repaired" if "was repaired from" in logs else "harmless"

    def settle(self) -> bool:
        """Reads and writes until all nodes have verified all their data. Returns False if they give up instead."""
        scrubs = [file_damage.Scrubs(node) for node in self.nodes]
        log_sizes = {node: node.log.stat().st_size for node in self.nodes}

        def saying(text: bytes) -> set[SiteNode]:
            return {node for node in self.nodes if text in node.log.read_bytes()[log_sizes[node]:]}

        def outcome() -> str | None:
            exited = saying(b"fatal error: no majority")
            # A node that found its damage while the other one still ran has begun its rebuild. It waits instead of exiting.
            waiting = saying(b"This node has quarantined its data")
            if exited and len(exited | waiting) >= 2:
                return "stopped"
            written = [self.ledger.write(node, size=SMALL_BYTES) for node in self.nodes]
            verified = [each.have_verified_all() for each in scrubs]
            is_whole = all(written) and all(verified) and self.leader()
            return "healed" if is_whole and all(map(self.ledger.is_read_from, self.nodes)) else None

        result = self.supervisor.wait("the cluster heals or stops", outcome)
        self.supervisor.note(result)
        return result == "healed"

    def follow_remedy(self, victims: list[SiteNode]) -> None:
        self.kill(self.nodes)
        findings = {node: advice.check(node, node.data) for node in self.nodes}
        assert all(findings[node].advises_recovery for node in victims), findings
        ranked = sorted((node for node in self.nodes if findings[node].last_log), key=lambda node: findings[node].last_log, reverse=True)
        survivor = next(node for node in ranked if advice.recover(node).returncode == 0)
        self.supervisor.start(survivor)
        for node in self.nodes:
            if node is not survivor:
                node.wipe()
                self.supervisor.announce(node, survivor)
                self.supervisor.start(node)
        assert self.settle(), "the remedy has not helped"

    def start(self, nodes: list[SiteNode]) -> None:
        for node in nodes:
            self.supervisor.start(node)

    def kill(self, nodes: list[SiteNode]) -> None:
        # No node gets to notice the end of another.
        for node in nodes:
            node.send_signal(signal.SIGSTOP)
        for node in nodes:
            self.supervisor.stop(node)

    def write(self, count: int, size: int) -> None:
        for _ in range(count):
            self.supervisor.wait("a write succeeds", lambda: self.ledger.write(self.nodes[0], size=size))

    def leader(self) -> SiteNode | None:
        """Returns the leader if all nodes vote and agree on it."""
        views = [self.supervisor.view(node) for node in self.nodes]
        if not all(view and len(view.voters) == len(self.nodes) for view in views):
            return None
        return next((node for node in self.nodes if all(view.leader == node.name for view in views)), None)

    def retry_on_files(self, action: Callable[[], Any]) -> Any:
        """A running node may remove a file while the action chooses it."""
        def attempt() -> Any:
            try:
                return action()
            except FileNotFoundError:
                return None

        return self.supervisor.wait("a file stays", attempt)


def run(supervisor: Supervisor, case: str) -> str:
    supervisor.wait_seconds_max = WAIT_SECONDS_MAX
    supervisor.site.settings = SETTINGS
    # A node keeps the files of a snapshot only if they would fit twice. Other data then fills the disk.
    supervisor.site.disk_mib = DISK_MIB * (5 if case.startswith("snapshot") else 1)
    cell = Cell(supervisor)
    return cell.make_template() if case == TEMPLATE else cell.run(*case.split(","))
