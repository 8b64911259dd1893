"""Keeps the nodes of a case running, as a service manager does, and notes every step."""

import argparse
import collections
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from checks import Failed
from name_server import NameServer
from networks import Network
from nodes import log_tail
from sites import Site, SiteNode

POLL_SECONDS = 0.1
RESTART_SECONDS = 0.5
RESTARTS_MAX = 40
REPORT_REQUEST_SECONDS_MAX = 3


@dataclass
class View:
    """What a node says about its cluster."""

    cluster_id: str
    leader: str | None
    # A name can be in both sets, while a rebuilt node catches up.
    voters: set[str]
    learners: set[str]


class Supervisor:
    def __init__(self, site: Site, options: argparse.Namespace) -> None:
        self.site = site
        # These are the options that only the case's scenario has.
        self.options = options
        self.nodes: list[SiteNode] = []
        self.name_server: NameServer | None = None
        # A case fails at the exit of a node, unless this function of the node and its exit code returns True.
        self.excuses_exit: Callable[[SiteNode, int], bool] = lambda *_: False
        # This only bounds the test.
        self.wait_seconds_max = 60
        self.restarts: collections.Counter[str] = collections.Counter()
        self.exited_at: dict[str, float] = {}
        self.steps = site.folder / "steps"
        self.steps.touch()

    def use_machines(self) -> None:
        """Gives each later node a machine with a host name."""
        self.site.network = Network()
        self.name_server = NameServer(self.site.network, self.site.folder)

    def add_nodes(self, names: Sequence[str]) -> list[SiteNode]:
        added = [self.site.node(name, number) for number, name in enumerate(names, len(self.nodes))]
        self.nodes += added
        return added

    def note(self, step: str) -> None:
        """A step has the time of day in UTC, like the logs."""
        now = time.time()
        with self.steps.open("a") as steps:
            print(f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03} {step}", file=steps)

    def show(self, text: str) -> None:
        """The user sees this text at once if the scenario measures something."""
        print(text, file=sys.stderr, flush=True)

    def start(self, node: SiteNode, flags: list[str] | None = None) -> None:
        self.note(f"start {node.name} {' '.join(node.usual_flags if flags is None else flags)}")
        self.exited_at.pop(node.name, None)
        node.switch_on(flags)

    def stop(self, node: SiteNode, is_clean: bool = False) -> bool:
        """Returns whether the node has flushed its data."""
        self.has_exited(node)
        if node.is_switched_on:
            self.note(f"{'stop' if is_clean else 'kill'} {node.name}")
        return node.switch_off(is_clean)

    def announce(self, node: SiteNode, through: SiteNode, is_learner: bool = False) -> None:
        self.wait(f"{node.name} may join", lambda: node.announce(through, is_learner))

    def has_exited(self, node: SiteNode) -> bool:
        """Judges an exit when it first sees it."""
        code = node.own_exit_code()
        if code is not None and node.name not in self.exited_at:
            self.note(f"{node.name} exits with {code}: {node.output().strip().splitlines()[-1:]}")
            # The test sends no signal to a node that it has not stopped. The kernel does if the node exceeds its memory.
            if code < 0 or not self.excuses_exit(node, code):
                raise Failed(f"{node.name} has exited with {code}, although nothing that was done to it explains that")
            self.exited_at[node.name] = time.monotonic()
        return code is not None

    def restart_exited(self) -> None:
        for node in filter(self.has_exited, self.nodes):
            # The pauses grow, so that a node that keeps exiting costs little.
            if time.monotonic() < self.exited_at[node.name] + RESTART_SECONDS * min(1 + self.restarts[node.name], 4):
                continue
            if self.restarts[node.name] == RESTARTS_MAX:
                raise Failed(f"{node.name} has exited {RESTARTS_MAX} times")
            self.restarts[node.name] += 1
            del self.exited_at[node.name]
            node.start()

    def attempts(self) -> Iterator[None]:
        """Paces a loop and supervises the nodes meanwhile. The loop ends when its time is up."""
        deadline = time.monotonic() + self.wait_seconds_max
        while time.monotonic() < deadline:
            self.restart_exited()
            yield
            time.sleep(POLL_SECONDS)

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        """Returns the first result of `condition` that is true."""
        for _ in self.attempts():
            if result := condition():
                return result
        raise Failed(f"{what}: not within {self.wait_seconds_max} s")

    def wait_for_each(self, nodes: Sequence[SiteNode], what: str, condition: Callable[[SiteNode], Any]) -> None:
        for node in nodes:
            self.wait(f"{node.name} {what}", lambda node=node: condition(node))

    def view(self, node: SiteNode) -> View | None:
        """The view has the test's names of the nodes, which differ from the cluster's in etcd mode."""
        cluster = node.get("/status").get("cluster")
        if not cluster or not cluster.get("id"):
            return None

        def name_of(member_name: str) -> str:
            return next((known.name for known in self.nodes if known.member_name == member_name), member_name)

        voters = {name_of(member["name"]) for member in cluster["members"] if member["role"] == "voter"}
        learners = {name_of(member["name"]) for member in cluster["members"] if member["role"] != "voter"}
        return View(cluster["id"], name_of(cluster["leader"]), voters, learners)

    def report(self) -> str:
        self.site.request_seconds_max = REPORT_REQUEST_SECONDS_MAX
        lines = [f"--- the steps\n{self.steps.read_text()}--- the nodes"]
        for node in self.nodes:
            status, text = node.readiness()
            lines.append(f"{node.name}: {self.view(node)}; /readyz: {status} {text.strip()[:600]}")
        return "\n".join([*lines, *map(log_tail, sorted(self.site.folder.glob("*.log")))])
