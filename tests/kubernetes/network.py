"""Gives each node of a store a network namespace inside that of the tests, so that nodes can be cut off from each other."""

import os
import pathlib
import subprocess

import certified
import clusters
import control_plane
import programs


def ip(line, enter=()):
    return programs.output(*enter, "ip", *line.split(), PATH=os.environ["PATH"])


class Network(certified.Hosts):
    """The namespace of the tests routes between the nodes."""

    def __init__(self):
        assert control_plane.ADDRESS in ip("address show dev lo"), "run the tests with tests/kubernetes/run.sh"
        pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        # Each keeps a namespace alive until its input is closed.
        self.holders = [subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE) for _ in range(certified.NODES)]
        for node in range(certified.NODES):
            self.connect(node)

    def connect(self, node):
        pid = self.holders[node].pid
        programs.wait_until("a namespace exists", lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        ip(f"link add node{node} type veth peer name eth0 netns {pid}")
        ip(f"address add {control_plane.ADDRESS} peer {self.address(node)} dev node{node}")
        ip(f"link set node{node} up")
        for line in (
            "link set lo up", "link set eth0 up", f"address add {self.address(node)} peer {control_plane.ADDRESS} dev eth0",
            f"route add default via {control_plane.ADDRESS}",
        ):
            ip(line, self.enter(node))

    def close(self):
        for holder in self.holders:
            holder.communicate(timeout=clusters.STOP_SECONDS_MAX)

    def address(self, node):
        return f"198.51.100.{node + 1}"

    def enter(self, node):
        return ["nsenter", f"--net=/proc/{self.holders[node].pid}/ns/net"]

    def cut_off(self, node):
        """Drops its packets to and from the other nodes. Clients still reach it, which is the harder case for them."""
        self.change_rules("add", node)

    def reconnect(self, node):
        self.change_rules("delete", node)

    def change_rules(self, verb, node):
        for other in set(range(certified.NODES)) - {node}:
            ip(f"rule {verb} from {self.address(node)} to {self.address(other)} blackhole")
            ip(f"rule {verb} from {self.address(other)} to {self.address(node)} blackhole")
