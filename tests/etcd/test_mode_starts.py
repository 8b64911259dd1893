"""What a node in etcd mode does at its start, for each case of docs/operate/cluster.md that the other tests do not reach."""

import os
import pathlib
import shutil
import signal

import pytest

import servers
from launcher import ETCD, ETCDUTL, EXISTING, PEER, Launcher

ALL = [0, 1, 2]
# The node that converts reaches the first three, the others all four. Each number is a visit of that place.
TAKEOVER_STEPS = {"restore-staged": [1], "restore-moving": [1, 2, 3, 4], "etcd-retiring": [1, 2], "snapshot-piece-fetched": [1]}


def stopped_etcd(site: Launcher) -> None:
    site.start_all(ALL, site.cluster(*ALL), binary=ETCD)
    site.ctl(0, "put k 1")
    assert_everywhere(site, "1")
    site.stop(*ALL)


def assert_everywhere(site: Launcher, value: str, numbers: list[int] = ALL) -> None:
    site.wait_ready(*numbers)
    assert [site.ctl(number, "get k --print-value-only").strip() for number in numbers] == [value] * len(numbers)


def crash_at(site: Launcher, number: int, failpoint: str) -> None:
    site.spawn(number, [str(site.binary), *site.flags(number)], VAULT_FAILPOINT=failpoint)


@pytest.mark.mostly_waits
@pytest.mark.parametrize("snapshot_count", [5, 100_000])
def test_members_that_joined_etcd_as_learners_move_in(site: Launcher, snapshot_count: int) -> None:
    """The first member is removed and the last stays a learner. With a low count, the members are in a *.snap file."""
    count = f"--snapshot-count={snapshot_count}"
    site.start_all([0], site.cluster(0), count, binary=ETCD)
    for number in (1, 2, 3):
        site.insist(0, f"member add m{number} --learner --peer-urls={site.url(number, PEER)}")
        site.start_all([number], site.cluster(*range(number + 1)), EXISTING, count, binary=ETCD)
        if number < 3:
            site.insist(0, f"member promote {site.id_of(number, 0)}")
    site.stop(0)
    site.insist(1, f"member remove {site.id_of(0, 1)}")
    site.ctl(1, "put k 1")
    assert_everywhere(site, "1", [1, 2])
    site.wait_until("the learner has the key", lambda: site.ctl(3, "get k --consistency=s") != "")
    site.stop(3, 2, 1)
    assert any((site.home / "m1/member/snap").glob("*.snap")) == (snapshot_count == 5)

    site.start_all([3, 2, 1])
    assert_everywhere(site, "1", [1, 2, 3])
    learners = {member.get("name"): "isLearner" in member for member in site.members(1).values()}
    assert learners == {"m1": False, "m2": False, "m3": True}
    site.start(0)
    site.wait_for_probe(0, "data of different origins")


@pytest.mark.parametrize("failpoint", [f"{name}:{visit}" for name, visits in TAKEOVER_STEPS.items() for visit in visits])
def test_a_kill_at_any_step_of_a_takeover_loses_nothing(site: Launcher, failpoint: str) -> None:
    stopped_etcd(site)
    for number in ALL:
        crash_at(site, number, failpoint)
    crashed = []

    def are_ready() -> bool:
        for number in ALL:
            if not site.running[number].is_running():
                assert site.exit_code(number) == -signal.SIGABRT
                crashed.append(number)
                site.start(number)
        return all(site.probe(number) == "ok\n" for number in ALL)

    site.wait_until("all nodes are ready", are_ready)
    assert len(crashed) >= (1 if failpoint.startswith("snapshot") else 2)
    assert_everywhere(site, "1")
    for number in ALL:
        assert sorted(os.listdir(site.home / f"m{number}/member")) == ["former-etcd", "snap", "vaultdb"]


def test_etcd_can_go_on_after_a_takeover_that_was_not_committed(site: Launcher) -> None:
    stopped_etcd(site)
    for number in ALL:
        crash_at(site, number, "snapshot-piece-fetched:1")
    site.wait_until("two nodes have crashed", lambda: sum(site.running[number].is_running() for number in ALL) == 1)
    (first,) = (number for number in ALL if site.running[number].is_running())
    site.wait_for_probe(first, "waiting for a leader")
    site.stop(first)

    others = [number for number in ALL if number != first]
    site.start_all(others, binary=ETCD)
    site.ctl(others[0], "put k 2")
    assert_everywhere(site, "2", others)
    site.stop(*others)
    for number in ALL:
        site.start(number)
    site.wait_for_probe(others[0], "data of different origins")
    site.stop(*ALL)

    site.start_all(ALL, binary=ETCD)
    assert_everywhere(site, "2")
    site.stop(*ALL)
    assert f"move m{first}/member/vaultdb away to start from them" in site.refusal(first)
    shutil.rmtree(site.home / f"m{first}/member/vaultdb")
    site.start_all(ALL)
    assert_everywhere(site, "2")


def test_an_empty_first_member_that_has_founded_a_cluster_takes_part_in_the_takeover(site: Launcher) -> None:
    stopped_etcd(site)
    shutil.rmtree(site.home / "m0")
    site.start_all([0], site.cluster(0))
    site.start_all([1, 2])
    site.insist(0, "put other 1")
    assert_everywhere(site, "1")
    assert pathlib.Path(f"/proc/{site.running[0].pid}/comm").read_text() == "etcd\n"


def test_data_of_different_origins_wait_until_all_members_have_one_snapshot(site: Launcher) -> None:
    site.start_all(ALL, site.cluster(*ALL), binary=ETCD)
    for value in "123":
        site.ctl(0, f"put k {value}")
        assert_everywhere(site, value)
        site.ctl(0, f"snapshot save {value}.db")
    site.stop(*ALL)
    site.restore(0, "1.db", site.cluster(*ALL))
    site.restore(1, "2.db", site.cluster(*ALL))
    for number in ALL:
        site.start(number)
    for number in (2, 1):
        reason = site.wait_for_probe(number, "data of different origins")
        assert "has the restored snapshot" in reason and "etcdutl snapshot restore" in reason
        site.stop(number)
        site.restore(number, "1.db", site.cluster(*ALL))
        site.start(number)
    assert_everywhere(site, "1")


def test_data_with_the_alarm_corrupt_are_refused(site: Launcher) -> None:
    site.start_all([0], site.cluster(0), binary=ETCD)
    alarm = {"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": int(site.id_of(0, 0), 16)}
    assert servers.ask(f"{site.url(0)}/v3/maintenance/alarm", alarm)
    site.stop(0)
    assert "alarm CORRUPT" in site.refusal(0)


def test_a_stranger_is_not_admitted(site: Launcher) -> None:
    site.start_all([0], site.cluster(0))
    assert "run `etcdctl member add` first" in site.refusal(1, site.cluster(0, 1))
    assert len(site.members(0)) == 1


def test_force_new_cluster_acts_once_until_a_start_without_it(site: Launcher) -> None:
    site.start_all([0, 1], site.cluster(0, 1))
    site.stop(0, 1)
    site.start_all([0], "--force-new-cluster")
    site.ctl(0, f"member add m2 --peer-urls={site.url(2, PEER)}")
    site.start_all([2], site.cluster(0, 2), EXISTING)
    for flags, line, members in [
        (["--force-new-cluster"], "ignoring --force-new-cluster", 2),
        ([], "acts again", 2),
        (["--force-new-cluster"], "the only member", 1),
    ]:
        site.stop(0)
        site.start_all([0], *flags)
        assert line in site.log(0) and len(site.members(0)) == members


def test_a_restore_with_only_a_directory_starts_with_tls_and_then_without_the_initial_flags(site: Launcher) -> None:
    site.use_tls()
    site.start_all([0], site.cluster(0))
    site.ctl(0, "put k 1")
    site.ctl(0, "snapshot save saved.db")
    site.stop(0)
    shutil.rmtree(site.home / "m0/member")
    servers.output(ETCDUTL, "snapshot", "restore", "saved.db", "--data-dir=m0", cwd=site.home)
    site.start_all([0])
    site.stop(0)
    site.spawn(0, [str(site.binary), *(flag for flag in site.flags(0) if not flag.startswith("--initial"))])
    assert_everywhere(site, "1", [0])
    assert list(site.members(0)) == [site.url(0, PEER)]


@pytest.mark.parametrize("founder", ["", ETCD], ids=["founded", "taken over"])
def test_nothing_takes_the_directory_for_one_of_etcd(site: Launcher, founder: str) -> None:
    for binary in (founder, ""):
        site.start_all([0], site.cluster(0), binary=binary)
        site.ctl(0, "put k 1")
        site.stop(0)
    assert os.listdir(site.home / "m0") == ["member"]
    assert "is a directory" in site.refusal(0, site.cluster(0), binary=ETCD)
    native = servers.run(servers.VAULTDB, "-id", "n", "m0", cwd=site.home)
    assert native.returncode == 2 and "vaultdb etcd" in native.stderr
    site.start(0)
    assert_everywhere(site, "1", [0])
    if founder:
        site.stop(0)
        shutil.rmtree(site.home / "m0/member/vaultdb")
        site.start(0, site.cluster(0))
        site.wait_for_probe(0, "has lost its files")


def test_a_directory_of_release_0_5_0_keeps_its_layout_and_its_checks(site: Launcher) -> None:
    site.unpack("0.5.0/etcd-beside-member")
    site.start(0, site.cluster(0))
    assert_everywhere(site, "1", [0])
    site.ctl(0, "put k 2")
    site.stop(0)
    own = site.home / "m0/vaultdb"
    own.rename(site.home / "away")
    assert "lack all that VaultDB has written here" in site.refusal(0)
    (site.home / "away").rename(own)
    site.start_all([0], binary=ETCD)
    site.stop(0)
    assert "etcd's data have changed" in site.refusal(0)
    shutil.rmtree(site.home / "m0/member")
    site.start(0)
    assert_everywhere(site, "2", [0])
