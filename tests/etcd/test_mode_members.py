"""Nodes in etcd's place form a cluster over the peer port, change their members, and take etcd's data directories over."""

import shutil

from launcher import ETCD, EXISTING, PEER, Launcher


def add(site: Launcher, number: int, flags: str = "") -> int:
    return int(site.json(0, f"member add unused --peer-urls={site.url(number, PEER)} {flags}")["member"]["ID"])


def keys(site: Launcher, number: int, flags: str = "") -> tuple[int, object]:
    answer = site.json(number, f"get --prefix k {flags}")
    return answer["header"]["revision"], answer["kvs"]


def files(site: Launcher, folder: str) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (site.home / folder).rglob("*") if path.is_file()}


def test_members_are_added_promoted_and_removed_as_kubeadm_does(site: Launcher) -> None:
    site.use_tls()
    site.start_all([0], site.cluster(0))
    site.ctl(0, "put k 1")
    assert "run `etcdctl member add` first" in site.refusal(1, site.cluster(0, 1), EXISTING)
    for number in (1, 2):
        added, url = add(site, number, "--learner"), site.url(number, PEER)
        assert site.members(0)[url] == {"ID": added, "peerURLs": [url], "isLearner": True}
        assert "in sync with leader" in site.error(0, f"member promote {added:x}")
        site.start_all([number], site.cluster(*range(number + 1)), EXISTING)
        expected = {"ID": added, "name": f"m{number}", "peerURLs": [url], "clientURLs": [site.url(number)]}
        assert site.members(0)[url] == expected | {"isLearner": True}
        site.insist(0, f"member promote {added:x}")
        assert site.members(0)[url] == expected
    assert "Peer URLs already exists" in site.error(1, f"member add again --peer-urls={url}")
    site.ctl(2, f"member remove {added:x}")
    assert site.exit_code(2) == 0
    shutil.rmtree(site.home / "m2")
    assert "run `etcdctl member add` first" in site.refusal(2, site.cluster(0, 1, 2))
    assert add(site, 2) > added
    assert "name" not in site.members(0)[url]
    site.start_all([2], site.cluster(0, 1, 2), EXISTING)
    site.wait_for_voters(2)
    site.stop(0)
    assert site.ctl(2, "get k") == "k\n1\n"


def test_only_a_certificate_for_servers_from_the_authority_makes_a_peer(site: Launcher) -> None:
    site.use_tls()
    site.start_all([0], site.cluster(0))
    add(site, 1)
    for name in ("root", "stranger"):
        site.start(1, site.cluster(0, 1), EXISTING, f"--peer-cert-file={name}.pem", f"--peer-key-file={name}.key")
        site.wait_for_line(1, "waiting to join through")
        site.stop(1)
        assert "other nodes will refuse this certificate" in site.log(1)
        assert "name" not in site.members(0)[site.url(1, PEER)]


def test_a_member_moves_loses_its_disk_and_outlives_the_others(site: Launcher) -> None:
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    site.ctl(0, "put k 1")
    moved, new_url = site.members(0)[site.url(1, PEER)]["ID"], site.url(3, PEER + 2)
    site.stop(1)
    site.ctl(0, f"member update {moved:x} --peer-urls={new_url}")
    site.start_all([1], f"--listen-peer-urls={new_url}", f"--initial-advertise-peer-urls={new_url}")
    assert site.members(1)[new_url]["ID"] == moved

    site.stop(2)
    shutil.rmtree(site.home / "m2")
    site.start_all([2], site.cluster(0, 1, 2))
    site.wait_for_voters(2)
    site.ctl(2, "put k 2")

    site.stop(2, 1, 0)
    site.start_all([2], "--force-new-cluster")
    before = site.json(2, "get k")
    assert [member["name"] for member in site.members(2).values()] == ["m2"]
    assert site.ctl(2, "get k") == "k\n2\n"
    site.stop(2)
    site.start_all([2], "--force-new-cluster")
    assert site.json(2, "get k")["header"]["cluster_id"] == before["header"]["cluster_id"]


def test_a_corrupt_member_is_rebuilt_over_the_peer_port(site: Launcher) -> None:
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    site.ctl(0, "put k 1")
    old_id = site.members(0)[site.url(2, PEER)]["ID"]
    site.stop(2)
    shutil.rmtree(site.home / "m2/member/vaultdb/wal")
    site.start_all([2], site.cluster(0, 1, 2))
    assert site.json(2, "get k")["header"]["member_id"] > old_id
    assert site.ctl(2, "get k") == "k\n1\n"


def test_a_cluster_of_etcd_is_replaced_with_its_newest_state_and_comes_back(site: Launcher) -> None:
    site.use_tls()
    site.start_all([0, 1, 2], site.cluster(0, 1, 2), binary=ETCD)
    for line in ["put k1 1", "user add root:secret", "auth enable"]:
        site.ctl(0, line)
    site.stop(0)
    site.start(0, site.cluster(0))
    site.wait_for_line(0, "etcd and VaultDB cannot be members of one cluster")
    site.ctl(1, "put k2 2")
    site.ctl(2, "put k1 3")
    expected = keys(site, 1)
    assert keys(site, 2) == expected
    site.stop(1, 2)
    before = [files(site, f"m{number}/member/snap") | files(site, f"m{number}/member/wal") for number in range(3)]
    site.start_all([1, 2])
    site.wait_ready(0)
    site.wait_for_voters(0, 1, 2)
    assert [keys(site, number) for number in range(3)] == [expected] * 3
    assert "permission denied" in site.error(0, "get k1", "ada")
    assert {url: member["name"] for url, member in site.members(0).items()} == {site.url(n, PEER): f"m{n}" for n in range(3)}

    site.ctl(0, "put k3 4")
    expected = keys(site, 0)
    site.ctl(0, "snapshot save back.db")
    site.stop(0, 1, 2)
    assert [files(site, f"m{number}/member/former-etcd") for number in range(3)] == before
    site.restore(3, "back.db", site.cluster(3))
    site.start_all([3], binary=ETCD)
    assert keys(site, 3) == expected
    assert "permission denied" in site.error(3, "get k1", "ada")


def test_a_node_does_not_join_etcd(site: Launcher) -> None:
    site.start_all([0], site.cluster(0), binary=ETCD)
    add(site, 1, "--learner")
    assert "etcd and VaultDB cannot be members of one cluster" in site.refusal(1, site.cluster(0, 1), EXISTING)
    site.stop(0)
    site.start_all([2], site.cluster(2))
    site.start(3, site.cluster(2, 3), EXISTING, binary=ETCD)
    site.wait_for_line(2, "etcd and VaultDB cannot be members of one cluster")
