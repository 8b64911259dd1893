"""An operator follows etcd's runbooks for three members, in a random order and with the usual mistakes.

After each runbook, the members must be one cluster with exactly the keys that it promises: all acknowledged ones, or those of the
snapshot. Where a node waits or refuses, the operator does what its message says.
"""

import base64
import random
import shutil
import signal
import time

import clusters

from launcher import ETCD, EXISTING, PEER, Launcher

ALL = [0, 1, 2]
RUNBOOKS = 4
FORCE = "--force-new-cluster"
# The longest is more than a first member listens before it founds a cluster.
PAUSES_BETWEEN_STARTS = [0, 0, 0.1, 0.8]


class Operator:
    def __init__(self, site: Launcher, seed: int) -> None:
        self.site, self.dice = site, random.Random(seed)
        self.keys: set[str] = set()
        self.saved_keys: set[str] | None = None
        self.written = 0
        self.flags = {number: [site.cluster(*ALL)] for number in ALL}
        self.is_kubeadm = self.dice.random() < 0.5

    def run(self) -> None:
        began_with_etcd = self.chooses("begins with etcd")
        self.start(ALL, ETCD if began_with_etcd else "")
        self.check()
        if self.is_kubeadm:
            self.flags = {n: [self.site.cluster(*range(n + 1)), *([EXISTING] if n else [])] for n in ALL}
        runbooks = [self.restart, self.lose_disk, self.lose_majority, self.save, self.restore, self.replace, self.force, self.visit_etcd]
        for runbook in [self.take_over] * began_with_etcd + self.dice.choices(runbooks, k=RUNBOOKS):
            print(f"== {runbook.__name__}")
            runbook()
            self.check()

    # The runbooks.

    def restart(self) -> None:
        chosen = self.dice.sample(ALL, self.dice.randint(1, 3))
        self.stop(chosen)
        self.start(chosen)

    def lose_disk(self) -> None:
        lost, *others = chosen = self.dice.sample(ALL, self.dice.randint(1, 3))
        self.stop(chosen)
        self.wipe(lost)
        if lost != 0 or len(others) < 2 or not self.is_kubeadm:
            self.start(chosen)
            return
        # Nobody calls the first member, and a client writes to the cluster that it founds.
        self.start([lost])
        self.site.insist(lost, "put stray 1")
        self.start(others)
        assert "etcdctl snapshot save" in self.site.wait_for_probe(lost, "second cluster")
        self.site.wait_until("it serves no keys", lambda: self.read(lost) is None)
        self.site.ctl(lost, "snapshot save stray.db")
        assert b"stray" in (self.site.home / "stray.db").read_bytes()
        self.reset(lost)

    def lose_majority(self) -> None:
        survivor, *lost = self.shuffled(ALL)
        self.stop(lost)
        for number in lost:
            self.wipe(number)
        self.start(lost)
        for number in lost:
            if not self.is_kubeadm:
                self.site.wait_for_probe(number, FORCE)
        self.force(survivor)

    def save(self) -> None:
        self.site.insist(self.dice.choice(ALL), "snapshot save saved.db")
        self.saved_keys = set(self.keys)

    def restore(self) -> None:
        if self.saved_keys is None:
            self.save()
            self.write(0)
        token = self.dice.choice(["etcd-cluster", f"restored-{self.written}"])
        if self.chooses("stops all members first"):
            self.stop(ALL)
        for position, number in enumerate(self.shuffled(ALL)):
            was_running = self.site.running[number].is_running()
            self.stop([number])
            self.restore_member(number, token)
            self.start([number])
            if was_running and position == 0:
                assert "empty --data-dir" in self.site.wait_for_probe(number, "data of different origins")
                if self.chooses("gives the restore up"):
                    self.reset(number)
                    return
        self.keys = set(self.saved_keys)

    def replace(self) -> None:
        replaced, asked, _ = self.shuffled(ALL)
        if self.chooses("stops it first"):
            self.stop([replaced])
        url = self.site.url(replaced, PEER)
        removal = f"member remove {self.site.id_of(replaced, asked)}"
        self.site.wait_until(removal, lambda: self.site.run(asked, removal) and url not in self.site.members(asked))
        self.stop([replaced])
        self.write(asked)
        self.add(replaced, asked)

    def force(self, survivor: int | None = None) -> None:
        survivor = self.dice.choice(ALL) if survivor is None else survivor
        self.stop(ALL)
        if FORCE in self.flags[survivor]:
            self.start([survivor])
            self.site.wait_for_line(survivor, "start once without it")
            self.stop([survivor])
            self.flags[survivor].remove(FORCE)
            self.start([survivor])
            self.site.wait_for_line(survivor, "acts again")
            self.stop([survivor])
        self.site.start_all([survivor], *self.flags[survivor], FORCE)
        for number in self.shuffled([number for number in ALL if number != survivor]):
            self.write(survivor)
            self.add(number, survivor)
        self.check()
        if self.chooses("leaves the flag on"):
            self.flags[survivor].append(FORCE)
        self.stop([survivor])
        self.start([survivor])

    def visit_etcd(self) -> None:
        self.save()
        self.stop(ALL)
        for number in ALL:
            self.restore_member(number, "etcd-cluster")
        self.start(ALL, ETCD)
        self.check()
        self.take_over()

    def take_over(self) -> None:
        first, *others = self.shuffled(ALL)
        lost = self.dice.choice([[], [], [first], others])
        self.site.stop(first)
        if lost != others:
            self.write(others[0])
            self.wait_for_keys(others)
        self.site.stop(*others)
        for number in lost:
            self.wipe(number)
        self.start(ALL)
        if lost == others:
            self.wait("the last copy waits", lambda: "most of etcd's voters have no data" in self.site.probe(first))
            self.force(first)

    # Their steps.

    def chooses(self, what: str) -> bool:
        choice = self.dice.random() < 0.5
        print(f"{what}: {choice}")
        return choice

    def shuffled(self, numbers: list[int]) -> list[int]:
        return self.dice.sample(numbers, len(numbers))

    def start(self, numbers: list[int], binary: str = "") -> None:
        for position, number in enumerate(self.shuffled(numbers)):
            time.sleep(self.dice.choice(PAUSES_BETWEEN_STARTS) if position else 0)
            print(f"start m{number} {self.flags[number]} {binary}")
            self.site.start(number, *self.flags[number], binary=binary)

    def stop(self, numbers: list[int]) -> None:
        for number in self.shuffled(numbers):
            how = self.dice.choice([signal.SIGTERM, signal.SIGKILL])
            print(f"{how.name} m{number}")
            self.site.running[number].kill(how)

    def wipe(self, number: int) -> None:
        folder = self.dice.choice([f"m{number}", f"m{number}/member"])
        print(f"remove {folder}")
        shutil.rmtree(self.site.home / folder, ignore_errors=True)

    def reset(self, number: int) -> None:
        self.stop([number])
        self.wipe(number)
        self.start([number])

    def restore_member(self, number: int, token: str) -> None:
        """etcd, too, would make a cluster of one from a restore with the flag that forces."""
        self.wipe(number)
        self.flags[number] = [flag for flag in self.flags[number] if flag != FORCE]
        self.site.restore(number, "saved.db", self.site.cluster(*ALL), f"--initial-cluster-token={token}")

    def add(self, number: int, asked: int) -> None:
        self.wipe(number)
        self.flags[number] = [flag for flag in self.flags[number] if flag != FORCE]
        url, flags = self.site.url(number, PEER), [self.site.cluster(*ALL), EXISTING]
        if self.chooses("forgets to add it"):
            assert "run `etcdctl member add` first" in self.site.refusal(number, *flags)
        addition = f"member add m{number} --peer-urls={url} --learner={self.is_kubeadm}"
        self.site.wait_until(addition, lambda: self.site.run(asked, addition) and url in self.site.members(asked))
        self.site.start_all([number], *flags)
        if self.is_kubeadm:
            promotion = f"member promote {self.site.id_of(number, asked)}"
            self.site.wait_until(promotion, lambda: self.site.run(asked, promotion) and "isLearner" not in self.site.members(asked)[url])

    # What clients see.

    def write(self, number: int) -> None:
        self.written += 1
        key = base64.b64encode(b"k%d" % self.written).decode()
        self.site.wait_until("a write", lambda: clusters.ask(f"{self.site.url(number)}/v3/kv/put", {"key": key}) is not None)
        self.keys.add(key)

    def read(self, number: int) -> set[str] | None:
        answer = clusters.ask(f"{self.site.url(number)}/v3/kv/range", {"key": "AA==", "range_end": "AA=="})
        return answer and {item["key"] for item in answer.get("kvs", [])}

    def wait(self, what: str, condition) -> None:
        """A member that knows only the first one is refused while that is alone. Its supervisor starts it again."""

        def is_met() -> bool:
            for number in ALL:
                if not self.site.running[number].is_running():
                    assert self.is_kubeadm and "member add" in self.site.log(number), f"m{number} has exited"
                    self.site.start(number, *self.flags[number])
            return condition()

        self.site.wait_until(what, is_met)

    def wait_for_keys(self, numbers: list[int]) -> None:
        for number in numbers:
            self.site.wait_until(f"m{number} has the keys", lambda number=number: self.read(number) == self.keys)

    def check(self) -> None:
        def is_whole(number: int) -> bool:
            listed = clusters.ask(f"{self.site.url(number)}/v3/cluster/member/list", {"linearizable": True})
            return bool(listed) and len(listed["members"]) == len(ALL) and self.site.probe(number) == "ok\n"

        self.wait("three members are ready", lambda: all(map(is_whole, ALL)))
        self.write(self.dice.choice(ALL))
        self.wait_for_keys(ALL)


def pytest_generate_tests(metafunc):
    first = metafunc.config.getoption("seed")
    metafunc.parametrize("seed", range(first, first + metafunc.config.getoption("sequences")))


def test_no_sequence_of_runbooks_splits_the_cluster_or_drops_a_key(site: Launcher, seed: int) -> None:
    Operator(site, seed).run()
    # Hundreds of sequences would fill the disk.
    site.stop(*ALL)
    for number in ALL:
        shutil.rmtree(site.home / f"m{number}")
