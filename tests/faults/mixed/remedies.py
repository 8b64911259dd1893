"""What the operator does once the faults have ended: wait until the cluster is whole, and follow its advice and the manual."""

import shutil
import time
from pathlib import Path

import checks
import programs
from checks import Failed
from sites import NativeNode, SiteNode

import advice
from mixed.cluster import Cluster
from mixed.plan import FIRST

# For this long, the operator watches what may still heal: a cluster without a leader, or a second cluster that has withdrawn.
PATIENCE_SECONDS = 4
# This only bounds the test.
TWO_CLUSTERS_SECONDS_MAX = 30
READER_NUMBER = 20


class Remedies:
    def __init__(self, cluster: Cluster, has_clients: bool) -> None:
        self.cluster = cluster
        self.has_clients = has_clients
        self.site = cluster.site
        self.harm = cluster.harm
        self.clients = cluster.clients
        self.followed: set[str] = set()
        self.led_at = self.alone_at = self.unadvised_at = time.monotonic()

    def make_whole(self) -> None:
        cluster = self.cluster
        cluster.wait("all members are one cluster, ready and in their roles", self.take_a_step)
        for name in sorted(self.harm.removed):
            self.add_removed_node(cluster.nodes[name])
        cluster.wait("the removed nodes are back", self.take_a_step)
        for node in cluster.members():
            cluster.wait(f"{node.name} takes a write", lambda node=node: self.clients.write(node, cluster.id))
            cluster.wait(f"{node.name} serves all keys", lambda node=node: self.clients.find_all_keys(node, cluster.id))

    def take_a_step(self) -> bool:
        """Returns whether nothing is left to do."""
        cluster = self.cluster
        if leader := cluster.leader():
            self.led_at = time.monotonic()
            self.expect_one_cluster()
            self.return_unlisted_nodes(leader)
            self.return_withdrawn_nodes(leader)
            self.return_uncalled_nodes(leader)
            for name in sorted(self.harm.dismissed - self.harm.removed):
                self.followed.add("replaced a node")
                cluster.add_empty(cluster.nodes[name], leader)
            return self.has_verified_data() and self.is_whole()
        self.alone_at = self.unadvised_at = time.monotonic()
        may_have_stopped = self.harm.forgetful and not cluster.has_majority_without(self.harm.forgetful)
        if may_have_stopped and time.monotonic() > self.led_at + PATIENCE_SECONDS:
            self.recover()
        return False

    def expect_one_cluster(self) -> None:
        """The real cluster has a leader, and all can reach each other. A younger one has a while to notice that."""
        cluster = self.cluster
        strays = [name for name, view in cluster.views.items() if view.cluster_id != cluster.id and cluster.nodes[name].has_quorum()]
        if not strays:
            self.alone_at = time.monotonic()
        elif time.monotonic() > self.alone_at + TWO_CLUSTERS_SECONDS_MAX:
            raise Failed(f"two clusters serve, although all nodes can reach each other; {strays} lack the old keys")

    def is_whole(self) -> bool:
        cluster = self.cluster
        expected = (cluster.id, cluster.voters - self.harm.removed, cluster.learners - self.harm.removed)
        for node in cluster.members():
            view = cluster.views.get(node.name)
            if not view or (view.cluster_id, view.voters, view.learners) != expected:
                return False
        return all(node.is_ready() for node in cluster.members())

    def has_verified_data(self) -> bool:
        """Damage that nobody has found yet would add to that of the next round."""
        for name, scrubs in list(self.harm.unverified.items()):
            if scrubs.have_verified_all():
                del self.harm.unverified[name]
        return not self.harm.unverified.keys() - self.harm.removed

    def add_removed_node(self, node: SiteNode) -> None:
        cluster = self.cluster
        cluster.wait(f"{node.name} exits and says that it was removed", lambda: node.name in self.harm.dismissed)
        cluster.joining.add(node.name)
        cluster.add_empty(node, cluster.wait("there is a leader", cluster.leader))

    def return_unlisted_nodes(self, leader: SiteNode) -> None:
        """A second cluster keeps running if the first has removed one of its members: see "One cluster" in the guarantees."""
        cluster = self.cluster
        nodes = [cluster.nodes[name] for name, view in cluster.views.items() if view.cluster_id != cluster.id]
        if not any(node.name in self.harm.removed_as_dead and node.has_quorum() for node in nodes):
            return
        # A node may still be joining that cluster. It would be left behind without a quorum.
        settled = cluster.views.keys() | self.harm.dismissed | self.harm.turned_away
        if any(node.name not in settled for node in cluster.members()):
            return
        self.followed.add("saved a cluster of a removed node")
        with self.clients.paused():
            if self.has_clients:
                for node in nodes:
                    self.save_keys(node)
            for node in nodes:
                cluster.add_empty(node, leader)

    def return_withdrawn_nodes(self, leader: SiteNode) -> None:
        """Follows "A node has bootstrapped a second cluster" in docs/operate/troubleshooting.md, once all its nodes advise it."""
        cluster = self.cluster
        younger = {name: view.cluster_id for name, view in cluster.views.items() if view.cluster_id != cluster.id}
        nodes = [cluster.nodes[name] for name in younger]
        if not nodes or not all(advice.has_withdrawn(node) and advice.advises_backup_and_empty_start(node) for node in nodes):
            self.unadvised_at = time.monotonic()
            return
        # A node without writes returns by itself soon after the real cluster has elected a leader. Until then, it gives the same advice.
        if time.monotonic() < self.unadvised_at + PATIENCE_SECONDS:
            return
        for node in nodes:
            if not self.has_clients:
                raise Failed(f"{node.name} asks for an operator, although nobody has written to its cluster")
            self.save_keys(node)
        for node in nodes:
            self.followed.add("saved a younger cluster")
            cluster.add_empty(node, leader)

    def return_uncalled_nodes(self, leader: SiteNode) -> None:
        """Nobody calls a node that was removed. If it has neither data nor peers, it asks for the address of its cluster."""
        cluster = self.cluster
        for name in sorted(self.harm.removed_as_dead - self.harm.dismissed - cluster.views.keys()):
            if advice.waits_for_a_call(cluster.nodes[name]):
                self.followed.add("replaced a node")
                cluster.add_empty(cluster.nodes[name], leader)

    def save_keys(self, node: SiteNode) -> None:
        """Also restores the backup, to see which writes it has."""
        backup = self.site.folder / "saved.backup"
        self.cluster.note(f"vaultdb backup save --from {node.address}")
        programs.succeeded(node.run("backup", "save", backup, "--from", node.address))
        reader = NativeNode(self.site, "reader", READER_NUMBER)
        reader.restore(backup)
        reader.switch_on()
        seconds = self.cluster.supervisor.wait_seconds_max
        self.clients.excuse_saved(checks.wait_until("the restored backup serves its keys", seconds, reader.items))
        reader.switch_off()
        reader.wipe()
        backup.unlink()

    def recover(self) -> None:
        """Follows "More than half of the nodes are corrupt" and "The quorum is lost permanently" in docs/operate/recovery.md."""
        cluster = self.cluster
        harm = self.harm
        cluster.note("half of the voters or more have lost their identities or logs, and there is no leader")
        self.followed.add("recovered")
        kept = harm.settled_keys.union(*harm.keys_on_disk.values())
        for node in cluster.members():
            if node.name not in harm.damaged:
                kept.update(cluster.wait(f"{node.name} serves stale reads", lambda node=node: node.items(cluster.id, is_stale=True)))
        with self.clients.paused():
            kept |= self.save_other_clusters()
            for node in cluster.nodes.values():
                cluster.stop(node, is_clean=True)
        self.clients.excuse_all_but(kept)

        survivor = self.choose_survivor()
        cluster.note(f"vaultdb recover --force-new-cluster -id {survivor.name}")
        programs.succeeded(advice.recover(survivor))
        if survivor.name in cluster.learners:
            cluster.learners.remove(survivor.name)
            cluster.voters.add(survivor.name)
            survivor.usual_flags = survivor.join_flags(cluster.nodes[FIRST])
        cluster.joining = set(cluster.nodes)
        harm.forgetful.clear()
        harm.must_not_found.clear()
        cluster.leader_name = None
        cluster.supervisor.start(survivor, [])
        cluster.follow(survivor)
        for node in cluster.nodes.values():
            if node is not survivor:
                cluster.add_empty(node, survivor)

    def save_other_clusters(self) -> set[str]:
        """Returns the keys that they serve. The test goes on requiring those that a backup lacks."""
        cluster = self.cluster
        cluster.look()
        others = {view.cluster_id: cluster.nodes[name] for name, view in cluster.views.items() if view.cluster_id != cluster.id}
        served: set[str] = set()
        for cluster_id, node in others.items():
            if keys := node.items(cluster_id):
                self.followed.add("saved a younger cluster")
                self.save_keys(node)
                served.update(keys)
        return served

    def choose_survivor(self) -> SiteNode:
        candidates = []
        for node in self.cluster.members():
            for directory in places_of_data(node):
                found = advice.check(node, directory)
                self.cluster.note(f"vaultdb check {directory.relative_to(self.site.folder)}: {found.text.splitlines()[:5]}")
                if not found.has_intact_state or found.cluster_id not in (None, self.cluster.id):
                    continue
                if not found.last_log:
                    raise Failed(f"check calls the state of {node.name} intact, but names no last_log:\n{found.text}")
                candidates.append((found.last_log, node.name, directory))
        if not candidates:
            raise Failed("check finds no intact state, although one node was spared")
        _, name, directory = max(candidates)
        survivor = self.cluster.nodes[name]
        if directory != survivor.data:
            original = directory.rename(survivor.disk.path / "original")
            shutil.rmtree(survivor.files)
            original.rename(survivor.files)
        return survivor


def places_of_data(node: SiteNode) -> list[Path]:
    """A node that was in the middle of a rebuild has its original data in a folder of its directory."""
    return [path for path in (node.data, node.files / "quarantined-first", node.files / "quarantined") if path.exists()]
