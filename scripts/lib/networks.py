"""Connects network namespaces by a switch, and cuts the links between them. No route leads anywhere else.

The caller must run under scripts/own-network.sh. It is on the switch itself, and reaches every machine whatever is cut.
"""

import ipaddress
import itertools
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import checks
import clusters
import programs

# These addresses are reserved for documentation (RFC 5737).
SUBNET = "198.51.100.0/24"
OWN_NETWORK_ADDRESS = "192.0.2.1"
SWITCH_NUMBER = 254
# No interface has this address, so frames to it vanish without an error.
NOWHERE = "02:00:00:00:00:ff"


def ip(*commands: str, prefix: Sequence[str] = ()) -> str:
    """Runs commands of ip(8), and returns their output."""
    return programs.output(*prefix, "ip", "-batch", "-", stdin="\n".join(commands) + "\n", PATH="/usr/sbin:/usr/bin:/sbin:/bin")


def entering(pid: int) -> list[str]:
    """Returns the prefix that runs a command in the network namespace of a process."""
    return ["nsenter", f"--net=/proc/{pid}/ns/net"]


@dataclass
class Machine:
    number: int
    address: str
    # A command with this prefix runs on the machine.
    prefix: list[str]


class Network:
    def __init__(self, subnet: str = SUBNET) -> None:
        if OWN_NETWORK_ADDRESS not in ip("address show dev lo"):
            raise checks.Failed("this test changes the network, so it must run under scripts/own-network.sh")
        self.subnet = ipaddress.ip_network(subnet)
        self.own_address = self.address(SWITCH_NUMBER)
        # The key is the host name.
        self.machines: dict[str, Machine] = {}
        # The first host of each pair cannot send to the second.
        self.cuts: set[tuple[str, str]] = set()
        # Each of these processes keeps a namespace alive until its input is closed.
        self.holders: list[subprocess.Popen[bytes]] = []
        # Without a hardware address of its own, a bridge changes it when a port comes or goes.
        ip("link add name switch address 02:00:00:00:00:fe up type bridge", self.assignment(SWITCH_NUMBER, "switch"))

    def close(self) -> None:
        for holder in self.holders:
            holder.communicate(timeout=clusters.STOP_SECONDS_MAX)
        ip("link delete switch")

    @property
    def is_ipv6(self) -> bool:
        return self.subnet.version == 6

    def address(self, number: int) -> str:
        return str(self.subnet[number])

    def assignment(self, number: int, device: str) -> str:
        # The search for a duplicate would make an address of IPv6 unusable for a second.
        option = "nodad" if self.is_ipv6 else ""
        return f"address add {self.address(number)}/{self.subnet.prefixlen} dev {device} {option}"

    def connect(self, number: int, pid: int) -> Machine:
        """Gives the network namespace of a process a port on the switch."""
        machine = Machine(number, self.address(number), entering(pid))
        ip(f"link add name port{number} master switch up type veth peer name eth0 netns {pid}")
        route = f"route add default via {self.own_address}"
        ip(self.assignment(number, "eth0"), "link set eth0 up", "link set lo up", route, prefix=machine.prefix)
        return machine

    def remove_port(self, number: int) -> None:
        """Frees the number at once. The kernel removes the port of an ended namespace by itself, but not at a known time."""
        programs.run("ip", "link", "delete", f"port{number}")

    def plug_in(self, host: str) -> Machine:
        """Gives the name to a new machine with a new address. The machine that had the name is gone."""
        if host in self.machines:
            self.unplug(host)
        holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo && exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.holders.append(holder)
        if not holder.stdout or not holder.stdout.readline():
            raise checks.Failed("cannot create a network namespace")
        self.machines[host] = self.connect(len(self.holders), holder.pid)
        self.drop_frames()
        return self.machines[host]

    def unplug(self, host: str) -> None:
        ip(f"link set port{self.machines[host].number} nomaster")

    def cut(self, some: Iterable[str], others: Iterable[str]) -> None:
        for one, other in itertools.product(some, others):
            if one != other:
                self.cuts |= {(one, other), (other, one)}
        self.drop_frames()

    def mend(self, host: str) -> None:
        """Ends the cuts in what this machine sends. A link works again once both of its ends are mended."""
        mended = {cut for cut in self.cuts if cut[0] == host}
        self.cuts -= mended
        if mended:
            ip("neighbour flush dev eth0 nud permanent", prefix=self.machines[host].prefix)

    def drop_frames(self) -> None:
        for host, machine in self.machines.items():
            targets = [self.machines[target].address for source, target in self.cuts if source == host]
            if targets:
                ip(*(f"neighbour replace {target} lladdr {NOWHERE} dev eth0 nud permanent" for target in targets), prefix=machine.prefix)
