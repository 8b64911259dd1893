"""While nodes of both clusters are killed, a VaultDB that follows etcd gives the same answers and events. Takes --seed."""

import concurrent.futures
import contextlib
import itertools
import threading

import checks
import clusters
import grpc
import pytest
from aetcd import rpc

import differences
import following
import servers
import unary
from generator import LEASES, Generator
from oracle import resolve
from session import REQUESTS, comparable

NODES = 3
WRITES = {"Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke"}
# Before a kill, while the node is down, and after its restart.
REVISIONS_PER_STAGE = 25
SAMPLES_PER_ROUND = 12
WRITE_PAUSE_SECONDS = 0.01
RETRY_PAUSE_SECONDS = 0.05
# Their names exceed the 4 MiB of a log entry.
BULK_KEYS = [b"bulk/%04d/" % number + b"k" * 2000 for number in range(2304)]
TXN_OPERATIONS_MAX = 128
# Elections are quick, but a busy machine causes few.
VAULTDB = {"VAULTDB_ELECTION_TIMEOUT_MS_MIN": "1s", "VAULTDB_ELECTION_TIMEOUT_MS_MAX": "1500ms", "VAULTDB_HEARTBEAT_INTERVAL_MS": "200ms"}
# Who is killed in each round, of etcd and of VaultDB.
ROUNDS = [(None, "leader"), ("first", None), ("leader", "leader"), ("other", "other"), (None, "all")]


class Load(contextlib.ExitStack):
    """Writes to etcd at random. Meanwhile it reads and watches on the standby."""

    def __init__(self, etcd, standby, generator, revision):
        super().__init__()
        self.etcd, self.standby, self.generator = etcd, standby, generator
        # The newest acknowledged revision, and the newest one that the watch has got.
        self.written = self.watched = revision
        self.events, self.reads = [], 0
        self.last_value = b"ends the round after revision %d" % revision
        self.stopped, self.closed = threading.Event(), threading.Event()

    def __enter__(self):
        pool = self.enter_context(concurrent.futures.ThreadPoolExecutor())
        self.callback(self.stopped.set)
        self.callback(self.closed.set)
        jobs = [(self.write, self.stopped), (self.read, self.stopped), (self.watch, self.closed)]
        self.writer, self.reader, self.watcher = (pool.submit(self.on_any_node, *job) for job in jobs)
        return self

    def on_any_node(self, job, ended):
        for node in itertools.cycle(range(NODES)):
            # Whether a failed write was applied does not matter: etcd is asked what has happened.
            with contextlib.suppress(OSError, grpc.RpcError):
                return job(node)
            if ended.wait(RETRY_PAUSE_SECONDS):
                return None

    def write(self, node):
        with contextlib.closing(unary.Connection(self.etcd.etcd_endpoint(node), clusters.ASK_SECONDS_MAX)) as connection:
            while True:
                for name, fields in self.generator.case():
                    if name not in WRITES:
                        continue
                    if self.stopped.wait(WRITE_PAUSE_SECONDS):
                        return
                    request = REQUESTS[name](**resolve(fields, self.written))
                    if not differences.applies(request, 0) and not may_split_etcd(request):
                        self.send(connection, name, request)

    def send(self, connection, name, request):
        service = "Lease" if name.startswith("Lease") else "KV"
        code, _, answer = connection.call(f"/etcdserverpb.{service}/{name}", request.SerializeToString())
        if not code:
            self.written = max(self.written, getattr(rpc, f"{name}Response").FromString(answer).header.revision)

    def read(self, node):
        while not self.stopped.wait(RETRY_PAUSE_SECONDS):
            written = self.written
            assert following.call(self.standby, "Range", rpc.RangeRequest(key=b"a"), node).header.revision >= written, "a stale read"
            self.reads += 1

    def watch(self, node):
        for batch in following.watch(self.standby, self.watched + 1, node):
            self.events += batch
            self.watched = batch[-1].kv.mod_revision
            if self.closed.is_set() or any(event.kv.value == self.last_value for event in batch):
                return
        raise AssertionError(f"the standby has copied again after revision {self.watched}\n{self.standby.log_tails()}")

    def wait(self, what, condition):
        def check():
            for job in (self.writer, self.reader, self.watcher):
                if job.done():
                    job.result()
            return condition()

        checks.wait_until(what, servers.WAIT_SECONDS_MAX, check)

    def advance(self):
        goal = self.written + REVISIONS_PER_STAGE
        self.wait("writes to etcd", lambda: self.written >= goal)

    def finish(self):
        self.wait("a linearizable read", lambda: self.reads > 0)
        self.stopped.set()
        self.writer.result()
        self.reader.result()
        following.patiently(following.put, self.etcd, self.generator.keys[0], self.last_value)
        self.watcher.result(servers.WAIT_SECONDS_MAX)


def may_split_etcd(request):
    """Only the member that got a transaction runs its reads. If one of them fails, the other members still write (etcd #18667)."""
    return any(read.revision for read in differences.within(request, rpc.RangeRequest))


def victims(cluster, who):
    leader = cluster.wait_leader()
    # The standby begins with the first URL.
    nodes = {None: [], "leader": [leader], "first": [0], "other": [(leader + 1) % NODES], "all": range(NODES)}[who]
    return [(cluster, node) for node in nodes]


def play_round(load, killed):
    load.advance()
    for cluster, node in killed:
        cluster.kill(node)
    load.advance()
    if len(killed) < NODES:
        goal = load.written
        load.wait("the standby goes on without the killed nodes", lambda: load.watched >= goal)
    for cluster, node in killed:
        cluster.restart(node)
    load.advance()
    load.etcd.wait_leader()
    load.standby.wait_leader()
    load.finish()


def assert_same_events(found, expected):
    def revisions(events):
        return [list(group) for _, group in itertools.groupby(events, lambda event: event.kv.mod_revision)]

    for ours, theirs in itertools.zip_longest(revisions(found), revisions(expected)):
        assert ours == theirs, f"--- VaultDB\n{ours}\n--- etcd\n{theirs}"


def compare_answers(etcd, standby, generator, first, last):
    for revision in [first, last, *generator.choices(range(first, last + 1), k=SAMPLES_PER_ROUND)]:
        for fields in (following.EVERYTHING, {"range_end": b""} | resolve(generator.range(), revision)):
            fields = fields | {"revision": revision, "serializable": False}
            if not differences.applies(rpc.RangeRequest(**following.EVERYTHING | fields), 0):
                assert following.read(standby, generator.randrange(NODES), **fields) == following.read(etcd, **fields), fields


def delete_in_bulk(etcd, standby, revision):
    """The leader is killed as soon as etcd has deleted the keys."""
    for start in range(0, len(BULK_KEYS), TXN_OPERATIONS_MAX):
        puts = [{"request_put": {"key": key}} for key in BULK_KEYS[start:start + TXN_OPERATIONS_MAX]]
        filled = following.patiently(following.call, etcd, "Txn", rpc.TxnRequest(success=puts)).header.revision
    leader = standby.wait_leader()
    following.wait_for_revision(standby, filled, leader)
    deleted = following.call(etcd, "DeleteRange", rpc.DeleteRangeRequest(key=b"bulk/", range_end=b"bulk0"))
    assert deleted.deleted == len(BULK_KEYS)
    standby.kill(leader)
    following.restart(standby, leader)
    return following.patiently(following.events, etcd, revision + 1, deleted.header.revision)


@pytest.mark.mostly_waits
def test_answers_and_events_are_equal_while_nodes_are_killed(request):
    generator = Generator(request.config.getoption("--seed"))
    with (
        servers.three_etcds() as etcd,
        servers.start(clusters.VaultDbAsEtcd, servers.VAULTDB, NODES, VAULTDB) as standby,
    ):
        copied = revision = following.patiently(following.put, etcd, generator.keys[0], b"before the copy")
        following.follow(standby, "start", "--from", following.urls(etcd))
        history = []
        for of_etcd, of_standby in ROUNDS:
            with Load(etcd, standby, generator, revision) as load:
                play_round(load, victims(etcd, of_etcd) + victims(standby, of_standby))
            # A write that has timed out may follow the one that ends the watch.
            last = following.read(etcd).header.revision
            expected = following.patiently(following.events, etcd, revision + 1, last)
            assert all(following.read(etcd, node) == following.read(etcd) for node in range(NODES)), "the members of etcd differ"
            assert_same_events(load.events, expected[:len(load.events)])
            compare_answers(etcd, standby, generator, revision, last)
            # At the position itself, from which the standby watches after the next kill.
            following.call(etcd, "Compact", rpc.CompactionRequest(revision=last))
            history, revision = history + expected, last
        history += delete_in_bulk(etcd, standby, revision)
        following.assert_equal(etcd, standby)
        for node in range(NODES):
            assert_same_events(following.patiently(following.events, standby, copied + 1, history[-1].kv.mod_revision, node), history)
        following.follow(standby, "promote", "--writer-period", "0s")
        for lease in LEASES:
            ask = rpc.LeaseTimeToLiveRequest(ID=lease, keys=True)
            assert comparable(following.call(standby, "LeaseTimeToLive", ask)) == comparable(following.call(etcd, "LeaseTimeToLive", ask))
