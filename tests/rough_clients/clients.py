"""Plays rough clients against one node. Exit code 1 if a probe was not answered in time or the node needed too much memory."""

import http.client
import os
import resource
import threading
import time

import checks
import clusters
import machine
import script
from rough_clients import Crowd, ignores, ignores_stream, lists, uploads, waits
from tables import table

# Resident memory of the node: at most, and how much more than before when the clients are gone.
RESIDENT_MIB_MAX = 600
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
        raise checks.Failed(f"{request[0]} {request[1]}: {status} {body.decode(errors='replace')}")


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


def resident_mib(cluster):
    return cluster.memory_mib()[0][0]


def play(cluster, counts, seconds):
    """Returns the probes and the highest memory."""
    port, found, stopped = cluster.client_port, probes(), threading.Event()
    threads = [threading.Thread(target=probe.run, args=(port, stopped), daemon=True) for probe in found]
    highest = 0.0
    with Crowd(port, counts, seconds + PROBE_SECONDS_MAX):
        for thread in threads:
            thread.start()
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            highest = max(highest, resident_mib(cluster))
            time.sleep(SAMPLE_SECONDS)
        stopped.set()
        for thread in threads:
            thread.join()
    return found, highest


def judge(name, found, highest, after, normal, args):
    """What went wrong, one sentence each."""
    wrong = []
    for probe in found[:2]:
        if probe.failure or probe.worst > args.answer:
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


def settle(cluster, normal):
    """Memory once it is normal again, or after the longest wait."""
    deadline = time.monotonic() + RECOVERY_SECONDS_MAX
    while (now := resident_mib(cluster)) > normal and time.monotonic() < deadline:
        time.sleep(SAMPLE_SECONDS)
    return now


def main():
    arguments = script.Arguments(__doc__, fast=True)
    arguments.number("seconds", "time for each kind of client", 60, 1, 3600, fast=5)
    arguments.number("answer", "longest time until a probe is answered, in seconds", 1.0, 0.01, PROBE_SECONDS_MAX, fast=10.0)
    args = arguments.parse_all()
    # The node inherits it. Each side has a socket for each client.
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    rows, wrong = [], []
    with clusters.VaultDb(args.vaultdb, 1, os.path.join(args.data, "nodes")) as cluster:
        fill(cluster.client_port)
        normal = resident_mib(cluster) + RESIDENT_MIB_GROWTH
        for name, counts in KINDS:
            script.say(f"  {name}, {args.seconds} s")
            found, highest = play(cluster, counts, args.seconds)
            after = settle(cluster, normal)
            rows.append([name, *(probe.cell() for probe in found), f"{highest:.0f}", f"{after:.0f}"])
            wrong += judge(name, found, highest, after, normal, args)
    print("\n".join(machine.describe(args.data)), end="\n\n")
    print("Longest time until an answer in ms (first failure), and resident memory of the node:\n")
    print("\n".join(table(["clients", *(probe.name for probe in probes()), "highest MiB", "MiB afterwards"], rows)))
    print("\n" + ("\n".join(wrong) or "All limits were met."))
    return 1 if wrong else 0


if __name__ == "__main__":
    script.run(main)
