"""A disk that does not keep up. The threads that write to it are stopped, as by a debugger, while all others go on."""

import contextlib
import ctypes
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

from checks import expect

from memory.loads import MIB, Size, in_parallel, is_served
from memory.node import HOST, WAIT_SECONDS_MAX, LimitedNode

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
# Lets `waitpid` report threads, too.
WAIT_ALL = 0x40000000
LARGEST_VALUE_BYTES = 6 * MIB
PTRACE_SCOPE = Path("/proc/sys/kernel/yama/ptrace_scope")


def can_stop_threads() -> bool:
    """A node is not a child of the test. Yama's scopes 1 and 2 let only root trace such a process, and 3 nobody: see ptrace(2)."""
    scope = int(PTRACE_SCOPE.read_text()) if PTRACE_SCOPE.exists() else 0
    return scope == 0 or (scope < 3 and os.geteuid() == 0)


@contextlib.contextmanager
def stopped(node: LimitedNode, thread_name: str, ends_with_kill: bool = False) -> Iterator[None]:
    def trace(request: int, thread: int) -> None:
        expect(ctypes.CDLL(None).ptrace(*map(ctypes.c_long, [request, thread, 0, 0])) == 0, f"cannot trace {thread_name}")

    tasks = Path(f"/proc/{node.pid}/task").iterdir()
    threads = [int(task.name) for task in tasks if (task / "comm").read_text().startswith(thread_name)]
    expect(threads, f"the node has no thread {thread_name}")
    for thread in threads:
        trace(PTRACE_SEIZE, thread)
        trace(PTRACE_INTERRUPT, thread)
        os.waitpid(thread, WAIT_ALL)
    try:
        yield
    finally:
        if ends_with_kill:
            os.kill(node.pid, signal.SIGKILL)
        for thread in threads:
            if ends_with_kill:
                os.waitpid(thread, WAIT_ALL)
            else:
                trace(PTRACE_DETACH, thread)


@contextlib.contextmanager
def two_voters(node: LimitedNode) -> Iterator[tuple[LimitedNode, LimitedNode]]:
    """A cluster of its own, whose leader commits nothing without its follower."""
    def new(name: str, *flags: str) -> LimitedNode:
        return LimitedNode(node.site, name, node.memory_mib_max, *flags, value_bytes_max=str(LARGEST_VALUE_BYTES))

    with new("leader") as leader:
        leader.wait_ready()
        with new("follower", "-join", f"{HOST}:{leader.http.port}") as follower:
            follower.wait_ready()
            try:
                yield leader, follower
            except Exception:
                # The next load would append to these logs.
                print(leader.log_tail(), follower.log_tail(), sep="\n", file=sys.stderr)
                raise


def write(node: LimitedNode, total_mib: int, value_bytes: int) -> None:
    value = os.urandom(value_bytes)
    for number in range(total_mib * MIB // value_bytes):
        path = f"/v1/kv/{number % 20}?timeout=60s"
        node.expect_soon("a value is written", lambda path=path: is_served(*node.http.request("PUT", path, value)))


def expect_recovery(leader: LimitedNode, follower: LimitedNode) -> str:
    for node in (leader, follower):
        node.expect_soon("the node writes again", lambda node=node: node.http.request("PUT", "/v1/kv/last", b"value")[0] == 200)
        node.expect_soon("the node has caught up", lambda node=node: node.http.request("GET", "/v1/kv/last")[0] == 200)
    return f"the leader took {leader.peak_mib} MiB, and the follower {follower.peak_mib}"


def term(node: LimitedNode) -> int:
    return node.http.call("GET", "/status")["cluster"]["term"]


def stalled_store(node: LimitedNode, size: Size) -> str:
    with two_voters(node) as (leader, follower):
        before = term(leader)
        with stopped(follower, "rocksdb:high"):
            write(leader, size.stalled_mib, MIB)
            write(leader, 2, 256)
            expect(term(leader) == before and leader.http.is_ready(), "the cluster has lost its leader")
        return expect_recovery(leader, follower)


def replay(node: LimitedNode, size: Size) -> str:
    """The follower is killed during a stall, and has to apply its whole backlog at its start."""
    with two_voters(node) as (leader, follower):
        with stopped(follower, "rocksdb:high", ends_with_kill=True):
            write(leader, size.stalled_mib, LARGEST_VALUE_BYTES)
        follower.wait_exit(WAIT_SECONDS_MAX)
        follower.restart()
        return expect_recovery(leader, follower)


def stalled_log(node: LimitedNode, _: Size) -> str:
    """Both nodes get writes while the logs of both hang, so leadership has nowhere to move."""
    value = os.urandom(MIB)

    def put(client: int) -> int:
        return nodes[client % 2].http.request("PUT", f"/v1/kv/{client}?timeout=300ms", value)[0]

    with two_voters(node) as nodes:
        before = term(nodes[0])
        with stopped(nodes[0], "log-writer"), stopped(nodes[1], "log-writer"):
            statuses = set(in_parallel(8, put, range(300)))
            expect(statuses <= {429, 503, 504}, f"the answers were {statuses}")
            expect(term(nodes[0]) == before, "the cluster has lost its leader")
            expect(nodes[0].http.request("GET", "/v1/kv/absent")[0] == 404, "the leader no longer serves reads")
        return expect_recovery(*nodes)


STALLS = (stalled_store, replay, stalled_log)
