"""Gives each node of a store a machine of its own, so that nodes can be cut off from each other."""

import certified

NAMES = [f"node{node}" for node in range(certified.NODES)]


class Hosts(certified.Hosts):
    def __init__(self, network):
        self.network = network
        self.machines = [network.plug_in(name) for name in NAMES]

    def address(self, node):
        return self.machines[node].address

    def enter(self, node):
        return self.machines[node].prefix

    def cut_off(self, node):
        """Drops the node's packets to and from the other nodes. Clients still reach it, which is the harder case for them."""
        self.network.cut([NAMES[node]], NAMES)

    def reconnect_all(self):
        for name in NAMES:
            self.network.mend(name)
