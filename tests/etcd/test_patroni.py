"""Patroni, set up as in docs/etcd/patroni.md, keeps exactly one database writable while databases and VaultDB nodes fail."""

import contextlib
import shlex
import time

import checks
import clusters
import pytest

import databases
import pages
import servers

SECTIONS = pages.sections(servers.PAGE.with_name("patroni.md"))
NODES = 3
POSTGRES_PORT, PATRONI_PORT = 21000, 22000
# Creating, copying or rewinding databases on a busy machine.
SETUP_SECONDS_MAX = 180
POLL_SECONDS = 0.5


class AsOnThePage(clusters.VaultDbAsEtcd):
    def replacements(self):
        ports = {11000: self.client_port, 12000: self.peer_port, 23790: self.client_port + clusters.ETCD_API_SHIFT}
        # The template appends the number of the database to the port.
        return {f":{written + node}": f":{used + node}" for written, used in ports.items() for node in range(NODES)} | {
            ":1540@": f":{POSTGRES_PORT // 10}@", ":1800@": f":{PATRONI_PORT // 10}@", "~": self.directory,
        }

    def command(self, node):
        line, _ = pages.commands(SECTIONS["Start VaultDB"], self.replacements())[node]
        return [self.binary, *shlex.split(line)[1:], "--enable-fault-injection"]


@pytest.fixture
def cluster():
    with servers.start(AsOnThePage, servers.VAULTDB, NODES, settings={}) as started:
        yield started
        print(started.log_tails())


@pytest.fixture
def members(cluster):
    section = SECTIONS["Start the databases"]
    prepare, *starts = (command for command, _ in pages.commands(section, cluster.replacements()))
    with databases.temporary_home() as home, contextlib.ExitStack() as running:
        (home / "template.yml").write_text(pages.code(section, "yaml", cluster.replacements()))
        (home / "template.yml").chmod(0o644)
        databases.output(home, prepare)
        yield [running.enter_context(contextlib.closing(databases.Database(home, command))) for command in starts]


@pytest.fixture
def writers(members):
    with contextlib.closing(databases.Writers(members)) as started:
        yield started


def wait_until(what, check, seconds=SETUP_SECONDS_MAX):
    checks.wait_until(what, seconds, lambda: bool(check()), POLL_SECONDS)


def wait_for_replicas(cluster, leader):
    wait_until(f"the others follow {leader}", lambda: leader.replicas() == NODES - 1)
    for command, expected in pages.commands(SECTIONS["Check the roles"], cluster.replacements()):
        wait_until(command, lambda: databases.output(leader.home, command).splitlines() == expected)


def lead_from_the_node_of(database, cluster):
    """Returns that node. Its failure is the worst case: Patroni loses its connection, and VaultDB its leader."""
    # The node in use has one connection for the watch, and one for requests.
    addresses = database.peer_addresses()
    node = max(range(NODES), key=lambda node: addresses.count(cluster.etcd_endpoint(node)))
    assert cluster.etcd_endpoint(node) in addresses
    member = servers.member_id(cluster, node)

    def move():
        clusters.ask(f"{servers.url(cluster, cluster.wait_leader())}/v3/maintenance/transfer-leadership", {"targetID": member})
        return cluster.wait_leader() == node

    wait_until(f"node {node} leads", move, servers.WAIT_SECONDS_MAX)
    return node


@contextlib.contextmanager
def stays_writable(leader, writers):
    """During the block, and after it for longer than a lease lasts without renewal."""
    limits, refused = leader.config["bootstrap"]["dcs"], writers.refused.count(leader)
    yield
    time.sleep(limits["ttl"] + limits["loop_wait"])
    assert writers.refused.count(leader) == refused
    accepted = writers.accepted.count(leader)
    wait_until(f"{leader} takes a write", lambda: writers.accepted.count(leader) > accepted, servers.WAIT_SECONDS_MAX)


def test_every_section_with_commands_is_run():
    assert set(SECTIONS) == {"Start VaultDB", "Start the databases", "Check the roles"}


@pytest.mark.mostly_waits
def test_one_database_is_writable_through_failures(cluster, writers):
    wait_until("a database is writable", writers.leaders)
    [first] = writers.leaders()
    wait_for_replicas(cluster, first)

    first.kill()
    limits = first.config["bootstrap"]["dcs"]
    # The lease expires. Then a replica needs one cycle, in which Patroni allows for two calls that use up their retries.
    failover_seconds_max = limits["ttl"] + limits["loop_wait"] + 2 * limits["retry_timeout"]
    wait_until("another database is writable", lambda: writers.leaders() != [first], failover_seconds_max)
    [_, second] = writers.leaders()
    first.start()

    with stays_writable(second, writers):
        killed = lead_from_the_node_of(second, cluster)
        cluster.kill(killed)
    cluster.restart(killed)

    with stays_writable(second, writers):
        cut = lead_from_the_node_of(second, cluster)
        faults = ["curl", "--fail", cluster.url(cut, "/v1/faults")]
        servers.output(*faults, "--json", '{"kind": "peer_drop", "duration": "10m"}')
    assert cluster.leader() is None, "the node that is cut off knows the leader"
    servers.output(*faults, "--request", "DELETE")

    wait_for_replicas(cluster, second)
    assert writers.leaders() == [first, second]
