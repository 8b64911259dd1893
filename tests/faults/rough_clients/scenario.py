"""Lets rough clients loose on one node, one kind after the other. The node must respond to probes in time, and keep its memory low."""

import argparse
import contextlib
import http.client
import shutil
import threading
import time

import clusters
import machine
from checks import Failed, expect
from tables import table

from rough_clients.clients import Crowd, ignores, ignores_stream, lists, uploads, waits
from supervisor import Supervisor

CASE_SECONDS_MAX = 60 * 60
# Each kind of client runs for at most this time, so that all of them fit into the case.
KIND_SECONDS_MAX = 600
RESIDENT_MIB_MAX = 600
# When the clients are gone, the node may keep this much more resident memory than before.
RESIDENT_MIB_GROWTH = 100
RECOVERY_SECONDS_MAX = 60
SAMPLE_SECONDS = 0.1
# A probe that takes longer counts as not answered.
PROBE_SECONDS_MAX = 15
RETRY_SECONDS = 0.1
# So many keys fill one page of 4 MiB. The large ones after them make a stream longer than the buffers of a connection.
KEYS, VALUE_BYTES, BATCH_KEYS = 10_000, 380, 100
LARGE_KEYS, LARGE_VALUE = 16, b"v" * 1_000_000

KINDS = [
    ("150 list 10,000 keys", [(lists, 150)]),
    ("4,100 wait and disconnect", [(waits, 4_100)]),
    ("400 do not read their listing", [(ignores, 400)]),
    ("300 upload slowly, 64 do not read a stream", [(uploads, 300), (ignores_stream, 64)]),
]


def exchange(port, method, path, body=None, read_bytes=None):
    """Returns the status and the body, or its first bytes."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PROBE_SECONDS_MAX)
    try:
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read(read_bytes)
    finally:
        connection.close()


def fill(port):
    for first in range(0, KEYS, BATCH_KEYS):
        pairs = ",".join(f'"k{key:05}":"{"v" * VALUE_BYTES}"' for key in range(first, first + BATCH_KEYS))
        expect_ok(port, "POST", "/key", f"{{{pairs}}}")
    for key in range(LARGE_KEYS):
        expect_ok(port, "PUT", f"/v1/kv/large{key:02}", LARGE_VALUE)


def expect_ok(port, *request):
    status, body = exchange(port, *request)
    if status != 200:
        raise Failed(f"{request[0]} {request[1]}: {status} {body.decode(errors='replace')}")


class Probe:
    """Repeats a request of a well-behaved client, and keeps the longest time until its answer."""

    def __init__(self, name, pause_seconds, is_patient, *request):
        """`is_patient`: sends a request that was refused with 429 again."""
        self.name = name
        self.pause_seconds = pause_seconds
        self.is_patient = is_patient
        self.request = request
        self.worst = 0.0
        self.failure = None

    def run(self, port, stopped):
        while not stopped.wait(self.pause_seconds):
            began = time.monotonic()
            deadline = began + (PROBE_SECONDS_MAX if self.is_patient else 0)
            while (failure := self.attempt(port)) == "429" and time.monotonic() < deadline:
                if stopped.wait(RETRY_SECONDS):
                    return
            self.worst = max(self.worst, time.monotonic() - began)
            self.failure = self.failure or failure

    def attempt(self, port):
        try:
            status, _ = exchange(port, *self.request)
            return None if status == 200 else str(status)
        except (OSError, http.client.HTTPException) as error:
            return type(error).__name__

    def cell(self):
        return f"{self.worst * 1000:,.0f}" + (f" ({self.failure})" if self.failure else "")


def probes():
    """The first two must be answered in time whatever clients do."""
    return [
        Probe("/livez", 0.1, False, "GET", "/livez"),
        Probe("read", 0.1, False, "GET", "/v1/kv/k00000"),
        Probe("write of 1 MB", 1.0, True, "PUT", "/v1/kv/written", LARGE_VALUE),
        Probe("backup", 1.0, True, "GET", "/v1/snapshot", None, 1),
    ]


def play(node, port, counts, seconds):
    """Returns the probes and the highest memory."""
    found = probes()
    stopped = threading.Event()
    threads = [threading.Thread(target=probe.run, args=(port, stopped), daemon=True) for probe in found]
    highest = 0.0
    with Crowd(port, counts, seconds + PROBE_SECONDS_MAX):
        for thread in threads:
            thread.start()
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            highest = max(highest, node.memory_mib())
            time.sleep(SAMPLE_SECONDS)
        stopped.set()
        for thread in threads:
            thread.join()
    return found, highest


def judge(name, found, highest, after, normal, answer_seconds_max):
    """Returns one sentence for each limit that was exceeded."""
    wrong = []
    for probe in found[:2]:
        if probe.failure or probe.worst > answer_seconds_max:
            wrong.append(f"{probe.name} took {probe.cell()} ms")
    # A backup must always begin. A large write may be refused, but not because of slow clients.
    write, backup = found[2:]
    required = [write, backup] if name == KINDS[-1][0] else [backup]
    wrong += [f"{probe.name} failed: {probe.failure}" for probe in required if probe.failure]
    if highest > RESIDENT_MIB_MAX:
        wrong.append(f"memory rose to {highest:.0f} MiB")
    if after > normal:
        wrong.append(f"memory stayed at {after:.0f} MiB")
    return [f"{name}: {each}" for each in wrong]


def settle(node, normal):
    """Returns the memory once it is normal again, or after the longest wait."""
    deadline = time.monotonic() + RECOVERY_SECONDS_MAX
    while (now := node.memory_mib()) > normal and time.monotonic() < deadline:
        time.sleep(SAMPLE_SECONDS)
    return now


def between(least, most):
    def number(text):
        if not least <= float(text) <= most:
            raise argparse.ArgumentTypeError(f"it must be {least} to {most}")
        return float(text)

    return number


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--fast", action="store_true", help="run briefly and allow slow responses, as a debug build needs")
    parser.add_argument("--seconds", type=between(1, KIND_SECONDS_MAX), help="time for each kind of client (default 60, with --fast 5)")
    parser.add_argument(
        "--answer", type=between(0.01, PROBE_SECONDS_MAX), help="longest time until a response, in seconds (default 1, with --fast 10)"
    )


def run(supervisor: Supervisor, _: str) -> str:
    options = supervisor.options
    seconds = options.seconds or (5 if options.fast else 60)
    answer_seconds_max = options.answer or (10 if options.fast else 1)
    folder = supervisor.site.folder
    rows = []
    wrong = []
    with contextlib.ExitStack() as stack:
        stack.enter_context(machine.warn_of_busy_host())
        cluster = stack.enter_context(clusters.VaultDb(supervisor.site.binary, 1, str(folder / "nodes")))
        (node,) = cluster.nodes
        # The cluster deletes the log with the data, but the report of a failure needs it.
        stack.callback(shutil.copy, node.log, folder)
        fill(cluster.client_port)
        normal = node.memory_mib() + RESIDENT_MIB_GROWTH
        for name, counts in KINDS:
            supervisor.show(f"  {name}, {seconds:g} s")
            found, highest = play(node, cluster.client_port, counts, seconds)
            after = settle(node, normal)
            rows.append([name, *(probe.cell() for probe in found), f"{highest:.0f}", f"{after:.0f}"])
            wrong += judge(name, found, highest, after, normal, answer_seconds_max)
    head = ["clients", *(probe.name for probe in probes()), "highest MiB", "MiB afterwards"]
    title = "Longest time until a response in ms (first failure), and resident memory of the node:"
    supervisor.show("\n".join(["", *machine.describe(str(folder)), "", title, "", *table(head, rows), ""]))
    expect(not wrong, "\n".join(wrong))
    return "all limits were met"
