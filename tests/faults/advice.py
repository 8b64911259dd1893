"""Recognizes what the product tells its operator."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from sites import SiteNode

DISMISSED = 1
DAMAGED = 70
WRONG_CLUSTER = 421
BACKUP_AND_EMPTY_START = {
    "native": ("vaultdb backup save", "empty data directory", "-join"),
    "etcd": ("etcdctl snapshot save", "empty --data-dir"),
}


def says_it_was_removed(node: SiteNode, exit_code: int) -> bool:
    return exit_code == node.removed_exit_code and "was removed" in node.output()


def says_it_is_not_listed(node: SiteNode, exit_code: int) -> bool:
    return exit_code == DISMISSED and "run `etcdctl member add` first" in node.output()


def says_only_another_cluster_refuses_it(node: SiteNode, exit_code: int, cluster_id: str | None) -> bool:
    """Only a cluster with a leader refuses a node. The last words of the node name each cluster that it has met."""
    last_words = node.output().rpartition("cannot join through")[2]
    led = re.findall(r'cluster "([^"]+)", which has a leader', last_words)
    return says_it_is_not_listed(node, exit_code) and bool(led) and cluster_id not in led


def says_it_knows_no_cluster(node: SiteNode, exit_code: int) -> bool:
    return exit_code == DAMAGED and "this node's cluster is unknown" in node.output()


def says_it_is_a_copy(node: SiteNode, exit_code: int) -> bool:
    return exit_code == DISMISSED and "copy" in node.output()


def has_withdrawn(node: SiteNode) -> bool:
    return node.request("GET", "/v1/kv?limit=1&consistency=stale")[0] == WRONG_CLUSTER


def waits_for_a_call(node: SiteNode) -> bool:
    _, text = node.readiness()
    return "waiting for a cluster to call this node" in text


def advises_backup_and_empty_start(node: SiteNode) -> bool:
    status, text = node.readiness()
    return status != 200 and all(phrase in text for phrase in BACKUP_AND_EMPTY_START[node.site.mode])


@dataclass
class Finding:
    """What `vaultdb check` says about a directory."""

    text: str
    has_intact_state: bool
    advises_recovery: bool
    # The ID is None if the identity is damaged.
    cluster_id: str | None
    # The term and the index are in the order in which they count.
    last_log: tuple[int, int] | None


def check(node: SiteNode, directory: Path) -> Finding:
    done = node.run("check", directory)
    cluster = re.search(r"^identity: intact.* of cluster (\S+)", done.stdout, re.M)
    last_log = re.search(r"^last_log: (\d+)-(\d+)", done.stdout, re.M)
    return Finding(
        text=done.stdout + done.stderr,
        has_intact_state="state: intact, up to" in done.stdout,
        advises_recovery=done.returncode == DAMAGED and "vaultdb recover" in done.stdout,
        cluster_id=cluster[1] if cluster else None,
        last_log=(int(last_log[1]), int(last_log[2])) if last_log else None,
    )


def recover(survivor: SiteNode) -> subprocess.CompletedProcess[str]:
    return survivor.run("recover", "--force-new-cluster", "--yes", "-id", survivor.member_name, survivor.data)
