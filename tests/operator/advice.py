"""Recognizes what the product tells its operator. No other file of this test knows its words."""

import re
from dataclasses import dataclass
from pathlib import Path

from nodes import Node, Site

DISMISSED = 1
DAMAGED = 70
WRONG_CLUSTER = 421


def says_it_was_removed(node: Node, exit_code: int) -> bool:
    return exit_code == DISMISSED and "was removed" in node.output()


def says_it_knows_no_cluster(node: Node, exit_code: int) -> bool:
    return exit_code == DAMAGED and "this node's cluster is unknown" in node.output()


def says_it_is_a_copy(node: Node, exit_code: int) -> bool:
    return exit_code == DISMISSED and "copy" in node.output()


def has_withdrawn(node: Node) -> bool:
    return node.request("GET", "/v1/kv?limit=1&consistency=stale")[0] == WRONG_CLUSTER


def advises_backup_and_empty_start(node: Node) -> bool:
    status, text = node.request("GET", "/readyz")
    return status != 200 and all(phrase in text for phrase in (b"vaultdb backup save", b"empty data directory", b"-join"))


@dataclass
class Finding:
    """What `vaultdb check` says about a directory."""

    text: str
    has_intact_state: bool
    # It is None if the identity is damaged.
    cluster_id: str | None
    # The term and the index are in the order in which they count.
    last_log: tuple[int, int] | None


def check(site: Site, directory: Path) -> Finding:
    done = site.run("check", directory)
    cluster = re.search(r"^identity: intact.* of cluster (\S+)", done.stdout, re.M)
    last_log = re.search(r"^last_log: (\d+)-(\d+)", done.stdout, re.M)
    return Finding(
        text=done.stdout + done.stderr,
        has_intact_state="state: intact, up to" in done.stdout,
        cluster_id=cluster[1] if cluster else None,
        last_log=(int(last_log[1]), int(last_log[2])) if last_log else None,
    )
