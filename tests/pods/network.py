"""The addresses of a cluster, and the bridge that connects its machines with the tests. No route leads anywhere else."""

import contextlib
import dataclasses
import ipaddress
from collections.abc import Iterator

import control_plane
import programs

BRIDGE = "machines"
TESTS_HOST = 254


@dataclasses.dataclass(frozen=True)
class Network:
    machines: str
    pods: str
    services: str

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.machines

    @property
    def tests(self) -> str:
        """The address at which the machines reach the tests."""
        return self.address(TESTS_HOST)

    def address(self, host: int) -> str:
        return str(ipaddress.ip_network(self.machines)[host])

    def with_port(self, address: str, port: int) -> str:
        return f"[{address}]:{port}" if self.is_ipv6 else f"{address}:{port}"

    def assign(self, address: str, device: str) -> list[str]:
        """The command that gives a device its address, for use at once."""
        prefix = self.machines.partition("/")[2]
        return ["ip", "address", "add", f"{address}/{prefix}", "dev", device, *["nodad"] * self.is_ipv6]

    @contextlib.contextmanager
    def bridge(self) -> Iterator[None]:
        """Pods and Services are reached through the first machine."""
        assert control_plane.ADDRESS in programs.output("ip", "address", "show", "dev", "lo"), "run the tests with tests/pods/run.sh"
        # With an address of its own, the bridge does not change it when a machine comes or goes.
        programs.output("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:fe", "up", "type", "bridge")
        try:
            programs.output(*self.assign(self.tests, BRIDGE))
            for inner in (self.pods, self.services):
                programs.output("ip", "route", "add", inner, "via", self.address(1))
            yield
        finally:
            programs.output("ip", "link", "delete", BRIDGE)


IPV4 = Network("198.51.100.0/24", "10.244.0.0/24", "10.96.0.0/16")
IPV6 = Network("2001:db8:1::/64", "2001:db8:2::/64", "2001:db8:3::/112")
