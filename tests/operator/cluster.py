"""The nodes under a service manager, what has been done to them, and the rules that hold at every moment."""

import collections
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import clusters
from clusters import Failed

import advice
from ledger import Ledger
from nodes import Node, Site, View

# This only bounds the test.
WAIT_SECONDS_MAX = 60
POLL_SECONDS = 0.1
LOOK_SECONDS = 0.4
RESTART_SECONDS = 0.5
RESTARTS_MAX = 40


@dataclass
class Harm:
    """What the current round has done, by the names of the nodes. The test excuses nothing that does not follow from this."""

    # Every node had these keys before the round.
    settled_keys: set[str] = field(default_factory=set)
    # Their data were damaged or lost.
    damaged: set[str] = field(default_factory=set)
    # They may have lost their identity or the end of their log.
    forgetful: set[str] = field(default_factory=set)
    # They are hung, cut off or switched off, until the faults end.
    unavailable: set[str] = field(default_factory=set)
    # They were out of reach at some time while others may have had a quorum.
    absent: set[str] = field(default_factory=set)
    hung: set[str] = field(default_factory=set)
    # The operator has asked for their removal, which not all members know yet.
    leaving: set[str] = field(default_factory=set)
    removed: set[str] = field(default_factory=set)
    removed_as_dead: set[str] = field(default_factory=set)
    # They have exited and said that they were removed.
    dismissed: set[str] = field(default_factory=set)
    # Each has a flipped bit since this Unix time, and may not have found it yet.
    flipped_at: dict[str, float] = field(default_factory=dict)
    # These keys were on a node when it stopped, and its state is intact.
    keys_on_disk: dict[str, set[str]] = field(default_factory=dict)
    # They have started empty and without peers, while a leader could call them.
    must_not_found: set[str] = field(default_factory=set)


class Cluster:
    def __init__(self, site: Site, nodes: list[Node], learners: set[str], removes_dead_members: bool) -> None:
        self.site, self.nodes, self.removes_dead_members = site, {node.name: node for node in nodes}, removes_dead_members
        self.learners, self.voters = learners, set(self.nodes) - learners
        # The leader does not list them in their roles yet, because they are new or were removed as dead.
        self.joining = set(self.nodes)
        self.id: str | None = None
        self.ledger, self.harm = Ledger(), Harm()
        self.copies: list[Node] = []
        self.refused_copies: set[str] = set()
        self.views: dict[str, View] = {}
        self.missing_before: set[str] = set()
        self.leader_name: str | None = None
        self.restarts: collections.Counter[str] = collections.Counter()
        self.exited_at: dict[str, float] = {}
        self.looked_at = time.monotonic()

    def note(self, step: str) -> None:
        """The steps have the time of day in UTC, like the logs."""
        now = time.time()
        with (self.site.logs / "steps").open("a") as steps:
            print(f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03} {step}", file=steps)

    def members(self) -> list[Node]:
        return [node for name, node in self.nodes.items() if name not in self.harm.removed]

    def leader(self) -> Node | None:
        """Returns the leader of the real cluster at the last look, unless it was stopped since."""
        return self.nodes[self.leader_name] if self.leader_name in self.views else None

    def find_leader(self) -> str | None:
        """A leader that has lost its majority still names itself, so a read must confirm it."""
        claimants = [name for name, view in self.views.items() if view.cluster_id == self.id and view.leader == name]
        return next((name for name in claimants if self.nodes[name].has_quorum()), None)

    def has_majority_without(self, names: set[str]) -> bool:
        voters = self.voters - self.harm.removed - self.joining
        return 2 * len(voters - names) > len(voters)

    def start(self, node: Node, flags: list[str]) -> None:
        self.note(f"start {node.name} {' '.join(flags)}")
        self.exited_at.pop(node.name, None)
        node.start(flags)

    def stop(self, node: Node, is_clean: bool = False) -> bool:
        """Returns whether the node has flushed its data."""
        if node.server:
            self.note(f"{'stop' if is_clean else 'kill'} {node.name}")
        self.harm.absent.add(node.name)
        self.views.pop(node.name, None)
        return node.stop(is_clean)

    def add_empty(self, node: Node, through: Node) -> None:
        self.stop(node)
        self.note(f"empty the directory of {node.name}")
        node.wipe()
        self.harm.removed.discard(node.name)
        self.harm.removed_as_dead.discard(node.name)
        self.harm.dismissed.discard(node.name)
        self.harm.flipped_at.pop(node.name, None)
        self.start(node, ["-join", through.address, *(["--learner"] if node.name in self.learners else [])])

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        def attempt() -> Any:
            self.supervise()
            return condition() or None

        return clusters.wait_until(what, WAIT_SECONDS_MAX, attempt, POLL_SECONDS)

    def pause(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        if seconds:
            self.wait("the pause ends", lambda: time.monotonic() >= end)

    def supervise(self) -> None:
        for node in [*self.nodes.values(), *self.copies]:
            if node.server and not node.server.is_running():
                self.restart_later(node)
        if time.monotonic() >= self.looked_at + LOOK_SECONDS:
            self.look()

    def restart_later(self, node: Node) -> None:
        if node.name not in self.exited_at:
            self.exited_at[node.name] = time.monotonic()
            self.judge_exit(node, node.server.process.returncode)
        # The pauses grow, so that a node that keeps exiting costs little.
        if time.monotonic() >= self.exited_at[node.name] + RESTART_SECONDS * min(1 + self.restarts[node.name], 4):
            if self.restarts[node.name] == RESTARTS_MAX:
                raise Failed(f"{node.name} has exited {RESTARTS_MAX} times in one round")
            self.restarts[node.name] += 1
            del self.exited_at[node.name]
            node.restart()

    def judge_exit(self, node: Node, code: int) -> None:
        name, harm = node.name, self.harm
        self.note(f"{name} exits with {code}: {node.output().strip().splitlines()[-1:]}")
        if node in self.copies:
            if advice.says_it_is_a_copy(node, code):
                self.refused_copies.add(name)
        elif advice.says_it_was_removed(node, code):
            self.accept_removal(name)
            harm.dismissed.add(name)
        elif name in harm.damaged and advice.says_it_knows_no_cluster(node, code):
            # The manual says to replace it.
            harm.dismissed.add(name)
        elif code < 0 or name not in harm.damaged | harm.hung | harm.removed:
            raise Failed(f"{name} has exited with {code}, although nothing that was done to it explains that")

    def accept_removal(self, name: str) -> None:
        if name in self.harm.leaving | self.harm.removed:
            return
        if not (self.removes_dead_members and name in self.harm.absent):
            raise Failed(f"{name} has lost its place in the cluster, although nobody had a reason to remove it")
        self.note(f"{name} was removed as dead")
        self.harm.removed_as_dead.add(name)
        self.joining.add(name)

    def look(self) -> None:
        self.views = {name: view for name, node in self.nodes.items() if node.server and (view := node.view())}
        self.leader_name, self.looked_at = self.find_leader(), time.monotonic()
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

    def describe(self) -> str:
        """Returns a line for each node, for the report of a failure."""
        lines = []
        for node in [*self.nodes.values(), *self.copies]:
            status, text = node.request("GET", "/readyz")
            lines.append(f"{node.name}: {node.view()}; /readyz: {status} {text.decode(errors='replace').strip()[:600]}")
        return "\n".join([f"the real cluster is {self.id}", *lines])
