"""Machines with host names, on one switch. It changes mounts and interfaces, so it needs namespaces of its own."""

import itertools
from dataclasses import dataclass
from pathlib import Path

import programs

# The addresses are reserved for documentation (RFC 5737), and exist only in these namespaces.
SUBNET = "198.51.100"
# No interface has this address, so frames to it vanish without an error.
NOWHERE = "02:00:00:00:00:ff"


def configure(commands: list[str], prefix: tuple[str, ...] = ()) -> None:
    programs.output(*prefix, "ip", "-batch", "-", stdin="\n".join(commands) + "\n", PATH="/usr/sbin:/usr/bin:/sbin:/bin")


@dataclass
class Machine:
    number: int
    namespace: Path

    @property
    def ip(self) -> str:
        return f"{SUBNET}.{self.number}"

    @property
    def prefix(self) -> tuple[str, ...]:
        """Runs the command that follows on this machine."""
        return ("nsenter", f"--net={self.namespace}")


class Network:
    """The test itself is on the switch, and reaches every machine whatever is cut."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.hosts = folder, folder / "hosts"
        self.machines: dict[str, Machine] = {}
        self.cuts: set[tuple[str, str]] = set()
        self.numbers = itertools.count(2)
        self.publish_names()
        programs.output("mount", "--bind", self.hosts, "/etc/hosts")
        # Without an address of its own, a bridge changes it when a port comes or goes.
        configure(["link add name switch address 02:00:00:00:00:01 up type bridge", f"address add {SUBNET}.1/24 dev switch"])

    def plug_in(self, host: str) -> Machine:
        """Points the name to a new machine. The one that had it is gone."""
        if host in self.machines:
            self.unplug(host)
        number = next(self.numbers)
        machine = self.machines[host] = Machine(number, self.folder / f"machine{number}")
        machine.namespace.touch()
        programs.output("unshare", f"--net={machine.namespace}", "/bin/true")
        configure([f"link add name port{number} master switch up type veth peer name wire netns {machine.namespace}"])
        configure([f"address add {machine.ip}/24 dev wire", "link set wire up", "link set lo up"], machine.prefix)
        self.publish_names()
        self.drop_frames()
        return machine

    def unplug(self, host: str) -> None:
        configure([f"link set port{self.machines[host].number} nomaster"])

    def cut(self, some: list[str], others: list[str]) -> None:
        for one, other in itertools.product(some, others):
            if one != other:
                self.cuts |= {(one, other), (other, one)}
        self.drop_frames()

    def mend(self, host: str) -> None:
        """Ends the cuts in what this machine sends. A link works again once both of its ends are mended."""
        mended = {cut for cut in self.cuts if cut[0] == host}
        self.cuts -= mended
        if mended:
            configure(["neighbour flush dev wire nud permanent"], self.machines[host].prefix)

    def drop_frames(self) -> None:
        for host, machine in self.machines.items():
            targets = [self.machines[target] for source, target in self.cuts if source == host]
            if targets:
                configure([f"neighbour replace {target.ip} lladdr {NOWHERE} dev wire nud permanent" for target in targets], machine.prefix)

    def publish_names(self) -> None:
        lines = ["127.0.0.1 localhost", *(f"{machine.ip} {host}" for host, machine in self.machines.items())]
        # The file is overwritten in place and never gets shorter, so that no node reads an empty one.
        self.hosts.touch()
        with self.hosts.open("r+") as file:
            file.write("".join(f"{line:40}\n" for line in lines))
