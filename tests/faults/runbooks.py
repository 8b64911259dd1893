"""An operator follows etcd's runbooks for three members, in a random order and with the usual mistakes.

After each runbook, the members must be one cluster with exactly the keys that it promises: all acknowledged ones, or those of the
snapshot. Where a node waits or refuses, the operator does what its message says.
"""

import os
import random
import shutil
import time
from pathlib import Path

import programs
from command_lines import EXISTING
from ledger import Ledger
from sites import COMMAND_SECONDS_MAX, EtcdNode, peer_url

import advice
from supervisor import Supervisor

RUNBOOKS = 4
FORCE = "--force-new-cluster"
# The longest pause is more than a first member listens before it bootstraps a cluster.
PAUSES_BETWEEN_STARTS = [0, 0, 0.1, 0.8]
# etcd allocates 128 MB for its log, and a takeover keeps etcd's files.
DISK_MIB = 2048


def etcd_program(name: str) -> str:
    return str(Path(os.environ["TEST_ETCD_RELEASE"], name))


class Operator:
    def __init__(self, supervisor: Supervisor, seed: int) -> None:
        self.supervisor = supervisor
        self.dice = random.Random(seed)
        self.ledger = Ledger()
        self.snapshot = supervisor.site.folder / "saved.db"
        self.saved_keys: set[str] | None = None
        self.writes = 0
        self.all = supervisor.add_nodes(["m0", "m1", "m2"])
        for node in self.all:
            node.usual_flags = node.bootstrap_flags(self.all)
        self.is_kubeadm = self.chooses("uses kubeadm")
        self.leaving: EtcdNode | None = None
        supervisor.excuses_exit = self.excuses_exit

    def run(self) -> None:
        began_with_etcd = self.chooses("begins with etcd")
        self.start(self.all, is_etcd=began_with_etcd)
        self.check()
        if self.is_kubeadm:
            # kubeadm lists only the members that there were when this one joined.
            for count, node in enumerate(self.all, 1):
                node.usual_flags = node.bootstrap_flags(self.all[:count]) + ([EXISTING] if count > 1 else [])
        runbooks = [self.restart, self.lose_disk, self.lose_majority, self.save, self.restore, self.replace, self.force, self.visit_etcd]
        for runbook in [self.take_over] * began_with_etcd + self.dice.choices(runbooks, k=RUNBOOKS):
            self.supervisor.note(f"RUNBOOK {runbook.__name__}")
            runbook()
            self.check()

    def excuses_exit(self, node: EtcdNode, code: int) -> bool:
        if node is self.leaving:
            return advice.says_it_was_removed(node, code)
        # A member that knows only the first one is refused while that is alone.
        return self.is_kubeadm and advice.says_it_is_not_listed(node, code)

    # The runbooks.

    def restart(self) -> None:
        chosen = self.dice.sample(self.all, self.dice.randint(1, 3))
        self.stop(chosen)
        self.start(chosen)

    def lose_disk(self) -> None:
        chosen = self.dice.sample(self.all, self.dice.randint(1, 3))
        lost, *others = chosen
        self.stop(chosen)
        self.wipe(lost)
        if lost is not self.all[0] or len(others) < 2 or not self.is_kubeadm:
            self.start(chosen)
            return
        # Nobody calls the first member, and a client writes to the cluster that it bootstraps.
        self.start([lost])
        self.supervisor.wait("a stray write succeeds", lambda: lost.put("stray", b"1"))
        self.start(others)
        assert "etcdctl snapshot save" in self.wait_for_advice(lost, "second cluster")
        self.supervisor.wait(f"{lost.name} serves no keys", lambda: lost.items() is None)
        stray = self.snapshot.with_name("stray.db")
        assert self.etcdctl(lost, "snapshot", "save", stray)
        assert b"stray" in stray.read_bytes()
        self.reset(lost)

    def lose_majority(self) -> None:
        survivor, *lost = self.shuffled(self.all)
        self.stop(lost)
        for node in lost:
            self.wipe(node)
        self.start(lost)
        if not self.is_kubeadm:
            for node in lost:
                self.wait_for_advice(node, FORCE)
        self.force(survivor)

    def save(self) -> None:
        asked = self.dice.choice(self.all)
        self.supervisor.wait("a snapshot is saved", lambda: self.etcdctl(asked, "snapshot", "save", self.snapshot))
        self.saved_keys = self.ledger.keys()

    def restore(self) -> None:
        if self.saved_keys is None:
            self.save()
            self.write(self.all[0])
        token = self.dice.choice(["etcd-cluster", f"restored-{self.writes}"])
        stops_all = self.chooses("stops all members first")
        if stops_all:
            self.stop(self.all)
        for position, node in enumerate(self.shuffled(self.all)):
            self.stop([node])
            self.restore_member(node, token)
            self.start([node])
            if position == 0 and not stops_all:
                assert "empty --data-dir" in self.wait_for_advice(node, "data of different origins")
                if self.chooses("gives the restore up"):
                    self.reset(node)
                    return
        self.ledger.delete(self.ledger.keys() - self.saved_keys)

    def replace(self) -> None:
        replaced, asked, _ = self.shuffled(self.all)
        member_id = self.member_id(replaced, asked)
        if self.chooses("stops it first"):
            self.stop([replaced])

        def is_removed() -> bool:
            self.etcdctl(asked, "member", "remove", member_id)
            return self.member_count(asked) == len(self.all) - 1

        self.leaving = replaced
        self.supervisor.wait(f"{replaced.name} is removed", is_removed)
        self.stop([replaced])
        self.leaving = None
        self.write(asked)
        self.add(replaced, asked)

    def force(self, survivor: EtcdNode | None = None) -> None:
        survivor = survivor or self.dice.choice(self.all)
        self.stop(self.all)
        if FORCE in survivor.usual_flags:
            self.start([survivor])
            self.wait_for_line(survivor, "start once without it")
            self.stop([survivor])
            survivor.usual_flags.remove(FORCE)
            self.start([survivor])
            self.wait_for_line(survivor, "acts again")
            self.stop([survivor])
        self.start_and_wait(survivor, [*survivor.usual_flags, FORCE])
        for node in self.shuffled([node for node in self.all if node is not survivor]):
            self.write(survivor)
            self.add(node, survivor)
        self.check()
        if self.chooses("leaves the flag on"):
            survivor.usual_flags.append(FORCE)
        self.stop([survivor])
        self.start([survivor])

    def visit_etcd(self) -> None:
        self.save()
        self.stop(self.all)
        for node in self.all:
            self.restore_member(node, "etcd-cluster")
        self.start(self.all, is_etcd=True)
        self.check()
        self.take_over()

    def take_over(self) -> None:
        first, *others = self.shuffled(self.all)
        lost = self.dice.choice([[], [], [first], others])
        self.supervisor.stop(first, is_clean=True)
        if lost != others:
            self.write(others[0])
            self.supervisor.wait_for_each(others, "has the keys", self.ledger.is_listed_by)
        for node in others:
            self.supervisor.stop(node, is_clean=True)
        for node in lost:
            self.wipe(node)
        self.start(self.all)
        if lost == others:
            self.supervisor.wait("the last copy waits", lambda: "most of etcd's voters have no data" in first.readiness()[1])
            self.force(first)

    # Their steps.

    def chooses(self, what: str) -> bool:
        choice = self.dice.random() < 0.5
        self.supervisor.note(f"{what}: {choice}")
        return choice

    def shuffled(self, nodes: list[EtcdNode]) -> list[EtcdNode]:
        return self.dice.sample(nodes, len(nodes))

    def start(self, nodes: list[EtcdNode], is_etcd: bool = False) -> None:
        for position, node in enumerate(self.shuffled(nodes)):
            time.sleep(self.dice.choice(PAUSES_BETWEEN_STARTS) if position else 0)
            node.binary = etcd_program("etcd") if is_etcd else self.supervisor.site.binary
            self.supervisor.start(node)

    def start_and_wait(self, node: EtcdNode, flags: list[str]) -> None:
        self.supervisor.start(node, flags)
        self.wait_for_line(node, "ready to serve client requests")

    def stop(self, nodes: list[EtcdNode]) -> None:
        for node in self.shuffled(nodes):
            self.supervisor.stop(node, is_clean=self.dice.choice([True, False]))

    def wipe(self, node: EtcdNode) -> None:
        folder = self.dice.choice([node.data, node.data / "member"])
        self.supervisor.note(f"remove {folder}")
        shutil.rmtree(folder, ignore_errors=True)

    def reset(self, node: EtcdNode) -> None:
        self.stop([node])
        self.wipe(node)
        self.start([node])

    def restore_member(self, node: EtcdNode, token: str) -> None:
        self.wipe(node)
        # etcd, too, would make a cluster of one from a restore with this flag.
        node.usual_flags = [flag for flag in node.usual_flags if flag != FORCE]
        member = [f"--data-dir={node.data}", f"--name={node.name}", f"--initial-advertise-peer-urls={peer_url(node)}"]
        cluster = [*node.bootstrap_flags(self.all), f"--initial-cluster-token={token}"]
        programs.output(etcd_program("etcdutl"), "snapshot", "restore", self.snapshot, *member, *cluster)

    def add(self, node: EtcdNode, asked: EtcdNode) -> None:
        self.wipe(node)
        node.usual_flags = [flag for flag in node.usual_flags if flag != FORCE]
        flags = [*node.bootstrap_flags(self.all), EXISTING]
        if self.chooses("forgets to add it"):
            node.switch_on(flags)
            assert advice.says_it_is_not_listed(node, node.wait_exit(self.supervisor.wait_seconds_max))
            node.switch_off()

        def is_added() -> bool:
            self.etcdctl(asked, "member", "add", node.name, f"--peer-urls={peer_url(node)}", f"--learner={self.is_kubeadm}")
            return bool(node.listed_by(asked))

        def is_promoted() -> bool:
            self.etcdctl(asked, "member", "promote", self.member_id(node, asked))
            member = node.listed_by(asked)
            return member and not member.get("isLearner")

        self.supervisor.wait(f"{node.name} is added", is_added)
        self.start_and_wait(node, flags)
        if self.is_kubeadm:
            self.supervisor.wait(f"{node.name} is promoted", is_promoted)

    def etcdctl(self, node: EtcdNode, *arguments: object) -> bool:
        """Returns whether the command has succeeded."""
        flags = [f"--endpoints={node.client_url}", f"--dial-timeout={COMMAND_SECONDS_MAX}s", f"--command-timeout={COMMAND_SECONDS_MAX}s"]
        done = programs.run(etcd_program("etcdctl"), *flags, *arguments, timeout=self.supervisor.wait_seconds_max)
        self.supervisor.note(f"etcdctl {' '.join(map(str, arguments))}: exit code {done.returncode}")
        return done.returncode == 0

    # What the operator and the clients see.

    def member_id(self, node: EtcdNode, asked: EtcdNode) -> str:
        member = self.supervisor.wait(f"{asked.name} lists {node.name}", lambda: node.listed_by(asked))
        return f"{int(member['ID']):x}"

    def member_count(self, asked: EtcdNode) -> int:
        return len(asked.call("cluster/member/list", linearizable=True).get("members", []))

    def wait_for_line(self, node: EtcdNode, text: str) -> None:
        """Fails if the node exits first."""
        node.wait_for_output(text, self.supervisor.wait_seconds_max)

    def wait_for_advice(self, node: EtcdNode, text: str) -> str:
        """Returns the response of /readyz. The log must say the same."""
        def response() -> str:
            _, said = node.readiness()
            return said if text in said and text in node.output() else ""

        return self.supervisor.wait(f"{node.name} says {text!r}", response)

    def write(self, node: EtcdNode) -> None:
        """All attempts write the same key, so that no outcome stays unknown."""
        self.writes += 1
        self.supervisor.wait(f"{node.name} takes a write", lambda: self.ledger.write(node, key=f"k{self.writes}"))

    def check(self) -> None:
        def is_whole(node: EtcdNode) -> bool:
            return self.member_count(node) == len(self.all) and node.readiness() == (200, "ok\n")

        self.supervisor.wait("three members are ready", lambda: all(map(is_whole, self.all)))
        self.write(self.dice.choice(self.all))
        self.supervisor.wait_for_each(self.all, "has the keys", self.ledger.is_listed_by)


def run(supervisor: Supervisor, seed: str) -> str:
    supervisor.site.has_http = False
    supervisor.site.disk_mib = DISK_MIB
    supervisor.site.settings = {"VAULTDB_BALLAST_BYTES": "1MiB"}
    Operator(supervisor, int(seed)).run()
    return "one cluster"
