"""Has three voters with little memory and small disks, and one more node as the source of a backup or of a standby."""

import dataclasses

from disks import Disk
from sites import NativeNode, SiteNode

from supervisor import Supervisor

MEMORY_MIB = 256
SHARED_DISK_MIB = 4096


class Cluster:
    def __init__(self, supervisor: Supervisor, disk_mib: int) -> None:
        self.supervisor = supervisor
        supervisor.use_machines()
        site = supervisor.site
        site.memory_mib = MEMORY_MIB
        site.disk_mib = disk_mib
        site.has_ext4 = True
        site.listens_on_names = False
        site.request_seconds_max = supervisor.wait_seconds_max
        # Full backups are frequent, so that one meets the slow archive.
        site.settings = {"VAULTDB_BACKUP_INTERVAL": "5s"}
        self.shared = Disk(site.folder / "disks/shared", SHARED_DISK_MIB, is_ext4=True)
        self.voters = supervisor.add_nodes(["node0", "node1", "node2"])
        self.source = NativeNode(dataclasses.replace(site, disk_mib=SHARED_DISK_MIB), "source", len(self.voters))
        supervisor.nodes.append(self.source)

    def wait_ready(self, nodes: list[SiteNode]) -> None:
        self.supervisor.wait_for_each(nodes, "is ready", SiteNode.is_ready)

    def form(self) -> None:
        first, *others = self.voters
        self.supervisor.start(first)
        self.wait_ready([first])
        for node in others:
            node.usual_flags = node.join_flags(first)
            self.supervisor.announce(node, first)
            self.supervisor.start(node)
        # A node that joins is ready once it votes.
        self.wait_ready(others)

    def select(self, victims: str) -> list[SiteNode]:
        if victims == "all":
            return self.voters

        def leads(node: SiteNode) -> bool:
            view = self.supervisor.view(node)
            return view and view.leader == node.name

        leader = self.supervisor.wait("there is a leader", lambda: next(filter(leads, self.voters), None))
        follower = self.voters[self.voters.index(leader) - 1]
        return [leader if victims == "leader" else follower]
