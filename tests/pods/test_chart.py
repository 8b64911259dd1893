"""The chart in real pods. The tests share one release, and each leaves it with three voters."""

import json
import time

import programs
import pytest

import bucket
import images
import kubeadm
import pod_network
import paths
from release import Release

# The time for which CoreDNS keeps an answer.
DNS_SECONDS = 30
BACKUP_KEY = (paths.ROOT / "tests/releases/archive.key").read_text()
BACKUP_RECIPIENT = BACKUP_KEY.split("# public key: ")[1].split()[0]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with kubeadm.start(pod_network.IPV4, tmp_path_factory.mktemp("chart"), images.VAULTDB_AS_ETCD) as started:
        yield started


@pytest.fixture(scope="module")
def release(cluster):
    return Release(cluster)


def test_an_upgrade_is_refused_while_a_pod_is_down_and_its_lost_volume_is_replaced(cluster, release):
    with release.witness.during("a pod is down, and returns with an empty volume"):
        cluster.kubectl("cordon", cluster.first.name)
        cluster.kubectl("delete", "pvc/data-vaultdb-0", "pod/vaultdb-0")
        refused = release.try_upgrade("settings.history_retention=2h")
        assert refused.returncode != 0 and "not ready: vaultdb-0" in refused.stderr
        cluster.kubectl("uncordon", cluster.first.name)
        release.wait_for_voters(3)


def test_an_upgrade_replaces_every_pod(release):
    before = release.identities()
    with release.witness.during("an upgrade"):
        release.upgrade("settings.history_retention=3h")
        release.wait_for_voters(3)
    assert not before & release.identities()


def test_an_upgrade_without_writes_gets_past_cached_addresses(release):
    """The leader is replaced last, and no write makes it notice that the others have moved."""
    release.vaultdb("leader", "move", "vaultdb-0")
    # Until the name server has forgotten earlier pods, and has only addresses that are about to become wrong.
    time.sleep(DNS_SECONDS)
    with release.witness.during("an upgrade without writes", writes=False):
        release.upgrade("settings.history_retention=4h")
        release.wait_for_voters(3)


def test_a_bad_upgrade_stops_at_one_pod_and_can_be_corrected(release):
    with release.witness.during("a bad upgrade, and its correction"):
        release.upgrade("settings.history_retention=never")
        programs.wait_until("a pod shows the error", lambda: "HISTORY_RETENTION" in str([pod["status"] for pod in release.pods().values()]))
        assert release.in_service() == {"vaultdb-0", "vaultdb-1"}
        release.upgrade("settings.history_retention=4h")
        release.wait_for_voters(3)


def test_all_pods_return_with_other_addresses(cluster, release):
    def addresses():
        return {pod["status"]["podIP"] for pod in release.pods().values()}

    before = addresses()
    cluster.kubectl("delete", "pods", "--all")
    release.wait_for_voters(3)
    assert not before & addresses()
    release.witness.check()


def test_the_cluster_grows_and_shrinks_only_after_members_are_removed(release):
    with release.witness.during("from 3 to 5 pods"):
        release.upgrade("replicas=5")
        release.wait_for_voters(5)
    refused = release.try_upgrade("replicas=3")
    assert refused.returncode != 0 and "members: vaultdb-3, vaultdb-4" in refused.stderr
    with release.witness.during("from 5 to 3 pods"):
        release.follow_page("Remove nodes")
        release.wait_for_voters(3)


def test_the_chart_and_the_manifest_restore_from_the_archive(cluster, release, tmp_path):
    """It comes last, because it leaves the manifest in the place of the chart."""
    def archive_more():
        programs.wait_until("a write", release.witness.write)
        revision = int(release.witness.insist("kv/range", key="YQ==")["header"]["revision"])
        programs.wait_until("the archive has all writes", lambda: release.archived_revision() >= revision)

    def cluster_id():
        return json.loads(release.vaultdb("status", "--output=json"))["cluster"]["id"]

    def restore(title, before):
        release.follow_page(title)
        release.wait_for_voters(3)
        release.find_service()
        release.witness.check()
        assert cluster_id() != before

    home = cluster.first.directory
    with bucket.serve(cluster.network.own_address, tmp_path) as variables:
        (home / "s3.env").write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
        (home / "backup.key").write_text(BACKUP_KEY)
        release.follow_page("Back up", {"age1…": BACKUP_RECIPIENT})
        release.wait_for_voters(3)
        archive_more()
        (home / "values.yaml").write_text(release.machine.output("helm", "get", "values", "vaultdb", "--output=yaml"))
        restore("Restore with the chart", cluster_id())

        archive_more()
        restored = cluster_id()
        cluster.kubectl("delete", "secret/vaultdb-restore")
        release.machine.output("helm", "uninstall", "vaultdb", "--wait")
        manifest = (paths.ROOT / "deploy/kubernetes/vaultdb.yaml").read_text().replace("vaultdb:local", images.VAULTDB.name)
        cluster.kubectl("apply", "--filename=-", stdin=manifest)
        cluster.kubectl("set", "env", "statefulset/vaultdb", f"VAULTDB_RESTORE_CLUSTER={restored}")
        restore("Restore with the manifest", restored)
