"""Adds the addresses of pods and Services to the network of a cluster's machines."""

from typing import NamedTuple

import networks


class Subnets(NamedTuple):
    machines: str
    pods: str
    services: str


IPV4 = Subnets(networks.SUBNET, "10.244.0.0/24", "10.96.0.0/16")
IPV6 = Subnets("2001:db8:1::/64", "2001:db8:2::/64", "2001:db8:3::/112")


class PodNetwork(networks.Network):
    def __init__(self, subnets: Subnets) -> None:
        super().__init__(subnets.machines)
        self.pods = subnets.pods
        self.services = subnets.services
        # The tests reach pods and Services through the first machine.
        networks.ip(*(f"route add {inner} via {self.address(1)}" for inner in (self.pods, self.services)))

    def with_port(self, address: str, port: int) -> str:
        return f"[{address}]:{port}" if self.is_ipv6 else f"{address}:{port}"
