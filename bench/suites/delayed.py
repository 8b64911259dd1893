"""Clusters whose nodes reach each other through the forwarder of bench/etcd, and whose disks may be slow."""

import argparse
import contextlib
import os
import sys
from pathlib import Path
from typing import NamedTuple

import checks
import clusters
import systems
import usage
from nodes import Node

SITES = "sites"
SITES_ROUND_TRIP_MS = 1
TIEBREAKER_ROUND_TRIP_MS = 30
SLOW_SYNC_MS = 5
# From the port that a node advertises, which is the forwarder's, to the one on which it listens.
LISTEN_SHIFT = 50


class Layout(NamedTuple):
    # The round trip between any two nodes in ms, or SITES.
    network: str
    nodes: int
    slow_disk: bool

    def round_trip_ms(self) -> float:
        """From the leader to a majority."""
        return SITES_ROUND_TRIP_MS if self.network == SITES else float(self.network)

    def is_tiebreaker(self, node: int) -> bool:
        return self.network == SITES and node == self.nodes - 1

    def zone(self, node: int) -> int:
        return node // (self.nodes // 2) if self.network == SITES else node

    def between_ms(self, first: int, second: int) -> float:
        if self.zone(first) == self.zone(second):
            return 0
        return TIEBREAKER_ROUND_TRIP_MS if self.is_tiebreaker(first) or self.is_tiebreaker(second) else self.round_trip_ms()


class Delayed(clusters.Cluster):
    """The forwarder is the last of `nodes`, so it is stopped and measured with them."""

    def __init__(self, args: argparse.Namespace, name: str, layout: Layout) -> None:
        shift = systems.PORT_SHIFT if name == systems.OTHER else 0
        super().__init__(systems.binaries(args)[name], layout.nodes, os.path.join(args.data, name), usage.SETTINGS, shift)
        self.layout = layout
        self.forwarder = os.path.join(os.path.dirname(args.etcd_load), "peer-delay")

    def listen_address(self, node: int) -> str:
        return f"127.0.0.1:{self.peer_port + LISTEN_SHIFT + node}"

    def on_disk(self, command: list[str]) -> list[str]:
        slow = [sys.executable, os.path.join(os.path.dirname(__file__), "slow_sync.py"), str(SLOW_SYNC_MS)]
        return [*slow, *command] if self.layout.slow_disk else command

    def spawn_all(self) -> None:
        super().spawn_all()
        nodes = range(self.size)
        command = [
            self.forwarder, "--listen", str(self.peer_port), "--target", str(self.peer_port + LISTEN_SHIFT),
            "--processes", ",".join(str(node.pid) for node in self.nodes),
            "--round-trips-us", ",".join(str(round(1000 * self.layout.between_ms(a, b))) for a in nodes for b in nodes),
        ]
        forwarder = Node(command, self.log(self.size), env=self.environment, cwd=Path.cwd()).start()
        self.nodes.append(forwarder)
        # A network does not wait for a processor.
        with contextlib.suppress(PermissionError):
            os.sched_setscheduler(forwarder.pid, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))

    def place_leader(self) -> int:
        """With two sites, the first one leads."""
        return self.wait_leader()


class VaultDb(Delayed, clusters.VaultDbAsEtcd):
    def command(self, node: int) -> list[str]:
        binary, *flags = super().command(node)
        flags[flags.index("-raddr") + 1] = self.listen_address(node)
        added = ["--advertise-raddr", f"127.0.0.1:{self.peer_port + node}"]
        if self.layout.network == SITES:
            added += ["--zone", f"zone{self.layout.zone(node)}"]
            added += ["--leader-priority", "1"] if self.layout.zone(node) == 0 else []
            added += ["--tiebreaker"] if self.layout.is_tiebreaker(node) else []
        return self.on_disk([binary, *added, *flags])


class Etcd(Delayed, clusters.Etcd):
    def command(self, node: int) -> list[str]:
        # Of two values for a flag, etcd takes the last.
        return self.on_disk([*super().command(node), f"--listen-peer-urls=http://{self.listen_address(node)}"])

    def place_leader(self) -> int:
        def is_placed() -> bool:
            leader, first = self.wait_leader(), clusters.ask(self.url(0, "/v3/maintenance/status"), {})
            if leader != 0 and first:
                clusters.ask(self.url(leader, "/v3/maintenance/transfer-leadership"), {"targetID": first["header"]["member_id"]})
            return leader == 0

        checks.wait_until("the first node of etcd leads", clusters.START_SECONDS_MAX, is_placed)
        return 0


def cluster(args: argparse.Namespace, name: str, layout: Layout) -> Delayed:
    """Not started yet. Clusters of different names can run side by side."""
    return (Etcd if name == systems.ETCD else VaultDb)(args, name, layout)
