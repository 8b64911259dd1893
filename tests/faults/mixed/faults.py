"""The faults. Each notes its harm, and leaves the nodes that it has stopped for the round to start."""

import shutil

from sites import SiteNode

import file_damage
from file_damage import VITAL_FILES, Scrubs
from mixed.cluster import Cluster
from mixed.plan import Fault

FILES_BESIDE_THE_STATE = (*VITAL_FILES, "old-segment", "members", "end-mark")
SLOW_LOOKUP_SECONDS = 1.2


class Faults:
    """Each kind of `plan.FAULTS` is a method."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.supervisor = cluster.supervisor
        self.harm = cluster.harm
        self.network = cluster.site.network
        self.switched_off: set[str] = set()
        self.has_cut_all = False

    def inflict(self, fault: Fault) -> None:
        self.cluster.note(f"FAULT {fault.kind} {' '.join(fault.victims)}")
        self.harm.absent.update(fault.victims)
        getattr(self, fault.kind)(fault, [self.cluster.nodes[name] for name in fault.victims])

    def end(self, order: list[str]) -> None:
        """The disks work again, and the links return one machine after the other."""
        self.cluster.note("the faults end")
        if self.network:
            self.supervisor.name_server.delay_seconds = 0
        for name in order:
            node = self.cluster.nodes[name]
            node.disk.mend()
            if self.network and self.network.cuts:
                self.network.mend(node.host)
                self.cluster.pause(0.2)
        self.switched_off.clear()
        self.harm.unavailable.clear()

    def wipe(self, fault: Fault, victims: list[SiteNode]) -> None:
        for node in victims:
            self.cluster.stop(node, fault.is_clean)
            node.wipe()
            self.harm.damaged.add(node.name)
            self.harm.forgetful.add(node.name)
            self.harm.keys_on_disk.pop(node.name, None)
            self.harm.unverified.pop(node.name, None)

    def new_machine(self, fault: Fault, victims: list[SiteNode]) -> None:
        # The machine vanishes first, so that its peers do not learn that their connections are closed.
        for node in victims:
            self.network.unplug(node.host)
        self.wipe(fault, victims)
        for node in victims:
            node.move_to_new_machine()

    def move_disk(self, fault: Fault, victims: list[SiteNode]) -> None:
        for node in victims:
            self.cluster.stop(node, fault.is_clean)
            node.move_to_new_machine()
            if node.data.exists():
                old = node.data.rename(node.data.with_suffix(".old"))
                shutil.copytree(old, node.data, symlinks=True)
                shutil.rmtree(old)

    def damage(self, fault: Fault, victims: list[SiteNode]) -> None:
        for node, kind in zip(victims, fault.files, strict=True):
            if not fault.while_running:
                self.stop_and_note_keys(node, fault.is_clean)
            # The guarantees exclude the loss of the log's last page without a trace, which the other ways can cause under load.
            way = "flipped" if kind == "last-segment" else fault.way
            try:
                path = file_damage.FILES[kind](node.files)
                file_damage.WAYS[way](path, None)
            except (FileNotFoundError, IndexError, ValueError):
                self.cluster.note(f"{node.name} has no file of the kind {kind}")
                continue
            self.cluster.note(f"{way}: {path.relative_to(self.cluster.site.folder)} ({kind})")
            self.harm.damaged.add(node.name)
            self.harm.unverified[node.name] = Scrubs(node)
            if kind in VITAL_FILES:
                self.harm.forgetful.add(node.name)
            if kind not in FILES_BESIDE_THE_STATE:
                self.harm.keys_on_disk.pop(node.name, None)

    def stop_and_note_keys(self, node: SiteNode, is_clean: bool) -> None:
        """Only after a clean stop does the state on the disk have all that the node has served."""
        served = node.items(self.cluster.id, is_stale=True) if node.is_switched_on and node.name not in self.harm.damaged else None
        if self.cluster.stop(node, is_clean) and served and node.name not in self.harm.removed:
            self.harm.keys_on_disk[node.name] = set(served)

    def hang(self, _: Fault, victims: list[SiteNode]) -> None:
        for node in victims:
            node.disk.hang()
            self.harm.hung.add(node.name)
            self.harm.unavailable.add(node.name)

    def fill_disk(self, _: Fault, victims: list[SiteNode]) -> None:
        for node in victims:
            node.disk.fill()
            # A node without space is paused, as "Disk space" in docs/reference/limits.md says.
            self.harm.unavailable.add(node.name)

    def slow_names(self, _: Fault, __: list[SiteNode]) -> None:
        self.supervisor.name_server.delay_seconds = SLOW_LOOKUP_SECONDS

    def switch_off(self, fault: Fault, victims: list[SiteNode]) -> None:
        for node in victims:
            self.cluster.stop(node, fault.is_clean)
        self.switched_off.update(fault.victims)
        self.harm.unavailable.update(fault.victims)

    def isolate(self, fault: Fault, victims: list[SiteNode]) -> None:
        others = [node for node in self.cluster.nodes.values() if node not in victims]
        self.network.cut([node.host for node in victims], [node.host for node in others])
        self.harm.unavailable.update(fault.victims)

    def cut_link(self, fault: Fault, victims: list[SiteNode]) -> None:
        self.network.cut([victims[0].host], [victims[1].host])
        self.harm.unavailable.update(fault.victims)

    def cut_all(self, _: Fault, __: list[SiteNode]) -> None:
        """Nobody has a quorum meanwhile, so this makes no node absent."""
        hosts = [node.host for node in self.cluster.nodes.values()]
        self.network.cut(hosts, hosts)
        self.harm.unavailable.update(self.cluster.nodes)
        self.has_cut_all = True

    def remove(self, fault: Fault, victims: list[SiteNode]) -> None:
        """After `is_clean`, the node runs while it is removed. Otherwise it is down, and does not learn of it."""
        cluster = self.cluster
        (node,) = victims
        if not fault.is_clean:
            cluster.stop(node)
        others = [member for member in cluster.members() if member is not node]

        def is_forgotten() -> bool:
            views = [self.supervisor.view(other) for other in others]
            if all(view and node.name not in view.voters | view.learners for view in views):
                return True
            others[0].run("members", "remove", node.member_name, "--yes", "--endpoints", others[0].address)
            return False

        self.harm.leaving.add(node.name)
        cluster.wait(f"{node.name} is removed", is_forgotten)
        self.harm.leaving.remove(node.name)
        self.harm.removed.add(node.name)

    def copy(self, fault: Fault, victims: list[SiteNode]) -> None:
        """The copy is first started while its original runs. Otherwise it would be an old directory, which the guarantees exclude."""
        cluster = self.cluster
        (original,) = victims
        (copy,) = self.supervisor.add_nodes([f"copy-of-{original.name}"])
        copy.member_name = original.member_name
        cluster.stop(original, fault.is_clean)
        shutil.copytree(original.data, copy.data, symlinks=True)
        self.supervisor.start(original)
        cluster.wait(f"{original.name} is back", lambda: cluster.clients.write(original, cluster.id))
        cluster.copies.append(copy)
        self.supervisor.start(copy, original.usual_flags)
        cluster.wait(f"{copy.name} exits and says that it is a copy", lambda: copy.name in cluster.refused_copies)
