"""Knows what has been done to the nodes, and checks the rules that hold at every moment."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from checks import Failed
from sites import SiteNode

import advice
from file_damage import Scrubs
from mixed.clients import Clients
from supervisor import Supervisor, View

LOOK_SECONDS = 0.4


@dataclass
class Harm:
    """What the current round has done, by the names of the nodes. The test excuses nothing that does not follow from this."""

    # Every node had these keys before the round.
    settled_keys: set[str] = field(default_factory=set)
    # The data of these nodes was damaged or lost.
    damaged: set[str] = field(default_factory=set)
    # These nodes may have lost their identity or the end of their log.
    forgetful: set[str] = field(default_factory=set)
    # These nodes are hung, full, cut off or switched off, until the faults end.
    unavailable: set[str] = field(default_factory=set)
    # These nodes were out of reach at some time while others may have had a quorum.
    absent: set[str] = field(default_factory=set)
    hung: set[str] = field(default_factory=set)
    # The operator has asked for the removal of these nodes, which not all members know yet.
    leaving: set[str] = field(default_factory=set)
    removed: set[str] = field(default_factory=set)
    removed_as_dead: set[str] = field(default_factory=set)
    # These nodes have exited and said that they were removed.
    dismissed: set[str] = field(default_factory=set)
    # These nodes have exited because their peer has bootstrapped a second cluster, which does not list them.
    turned_away: set[str] = field(default_factory=set)
    # These nodes have a damaged file, and may not have found it yet.
    unverified: dict[str, Scrubs] = field(default_factory=dict)
    # These keys were on a node when it stopped, and its state is intact.
    keys_on_disk: dict[str, set[str]] = field(default_factory=dict)
    # These nodes have started empty and without peers, while a leader could call them.
    must_not_found: set[str] = field(default_factory=set)


class Cluster:
    def __init__(self, supervisor: Supervisor, learners: set[str], removes_dead_members: bool) -> None:
        self.supervisor = supervisor
        self.site = supervisor.site
        self.note = supervisor.note
        self.nodes = {node.name: node for node in supervisor.nodes}
        self.removes_dead_members = removes_dead_members
        self.learners = learners
        self.voters = set(self.nodes) - learners
        # The leader does not list these nodes in their roles yet, because they are new or were removed as dead.
        self.joining = set(self.nodes)
        self.id: str | None = None
        self.clients = Clients()
        self.harm = Harm()
        self.copies: list[SiteNode] = []
        self.refused_copies: set[str] = set()
        self.views: dict[str, View] = {}
        self.missing_before: set[str] = set()
        self.leader_name: str | None = None
        self.looked_at = time.monotonic()
        supervisor.excuses_exit = self.excuses_exit

    def members(self) -> list[SiteNode]:
        return [node for name, node in self.nodes.items() if name not in self.harm.removed]

    def leader(self) -> SiteNode | None:
        """Returns the leader of the real cluster at the last look, unless it was stopped since."""
        return self.nodes[self.leader_name] if self.leader_name in self.views else None

    def find_leader(self) -> str | None:
        """A leader that has lost its majority still names itself, so a read must confirm it."""
        claimants = [name for name, view in self.views.items() if view.cluster_id == self.id and view.leader == name]
        return next((name for name in claimants if self.nodes[name].has_quorum()), None)

    def has_majority_without(self, names: set[str]) -> bool:
        voters = self.voters - self.harm.removed - self.joining
        return 2 * len(voters - names) > len(voters)

    def follow(self, node: SiteNode) -> None:
        """The cluster of this node is the real one from now on."""
        self.id = self.wait(f"{node.name} has a cluster", lambda: self.supervisor.view(node)).cluster_id
        self.note(f"the real cluster is {self.id}")

    def stop(self, node: SiteNode, is_clean: bool = False) -> bool:
        """Returns whether the node has flushed its data."""
        has_flushed = self.supervisor.stop(node, is_clean)
        self.harm.absent.add(node.name)
        self.views.pop(node.name, None)
        return has_flushed

    def add_empty(self, node: SiteNode, through: SiteNode) -> None:
        self.stop(node)
        self.note(f"empty the directory of {node.name}")
        node.wipe()
        self.harm.removed.discard(node.name)
        self.harm.removed_as_dead.discard(node.name)
        self.harm.dismissed.discard(node.name)
        self.harm.unverified.pop(node.name, None)
        is_learner = node.name in self.learners
        self.supervisor.announce(node, through, is_learner)
        self.supervisor.start(node, node.join_flags(through, is_learner))

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        def attempt() -> Any:
            if time.monotonic() >= self.looked_at + LOOK_SECONDS:
                self.look()
            return condition()

        return self.supervisor.wait(what, attempt)

    def pause(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        if seconds:
            self.wait("the pause ends", lambda: time.monotonic() >= end)

    def excuses_exit(self, node: SiteNode, code: int) -> bool:
        name = node.name
        harm = self.harm
        if node in self.copies:
            if advice.says_it_is_a_copy(node, code):
                self.refused_copies.add(name)
        elif name in harm.damaged and advice.says_only_another_cluster_refuses_it(node, code, self.id):
            # This says nothing about its place in the real cluster, whose quorum may still depend on it.
            harm.turned_away.add(name)
        # A node without data cannot know that it was removed as dead. It only finds that the cluster does not list it.
        elif advice.says_it_was_removed(node, code) or (self.removes_dead_members and advice.says_it_is_not_listed(node, code)):
            self.accept_removal(name)
            harm.dismissed.add(name)
        elif name in harm.damaged and advice.says_it_knows_no_cluster(node, code):
            # The manual says to replace it.
            harm.dismissed.add(name)
        else:
            return name in harm.damaged | harm.hung | harm.removed
        return True

    def accept_removal(self, name: str) -> None:
        if name in self.harm.leaving | self.harm.removed:
            return
        if not (self.removes_dead_members and name in self.harm.absent):
            raise Failed(f"{name} has lost its place in the cluster, although nobody had a reason to remove it")
        self.note(f"{name} was removed as dead")
        self.harm.removed_as_dead.add(name)
        self.joining.add(name)

    def look(self) -> None:
        self.views = {name: view for name, node in self.nodes.items() if node.is_switched_on and (view := self.supervisor.view(node))}
        self.leader_name = self.find_leader()
        self.looked_at = time.monotonic()
        for name in self.harm.must_not_found & self.views.keys():
            if self.views[name].cluster_id != self.id:
                raise Failed(f"{name} has founded a cluster, although its own had a leader that could reach it")
        if leader := self.leader():
            self.judge_roles(self.views[leader.name])

    def judge_roles(self, view: View) -> None:
        if returned := self.harm.removed & (view.voters | view.learners):
            raise Failed(f"{sorted(returned)} were removed, and have returned by themselves")
        if promoted := view.voters - self.voters:
            raise Failed(f"{sorted(promoted)} vote, although nobody has promoted them")
        in_place = view.voters | (view.learners & self.learners)
        self.joining -= in_place
        missing = self.voters - in_place - self.joining - self.harm.removed
        # While the leader commits the handover of a vote to a new id, it lists that id as a learner, and the old one no longer.
        handing_over = (missing & view.learners) - self.missing_before
        self.missing_before = missing
        for name in missing - handing_over:
            self.accept_removal(name)
