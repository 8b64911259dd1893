"""Sends the steps of a case to etcd and to VaultDB, and compares the answers."""

import collections
import contextlib

from aetcd import rpc

import differences
import servers
from generator import INT64_MAX, LEASES, Now
from session import REQUESTS, Error, Session

# Leaves no keys, leases or history, so that a case does not depend on those before it.
RESET = [
    ("DeleteRange", {"key": b"\0", "range_end": b"\0"}), ("Put", {"key": b"a"}), ("DeleteRange", {"key": b"a"}),
    ("Compact", {"revision": Now(0)}), *(("LeaseRevoke", {"ID": lease}) for lease in LEASES),
]


class Mismatch(Exception):
    pass


def resolve(value, revision):
    if isinstance(value, dict):
        return {name: resolve(field, revision) for name, field in value.items()}
    if isinstance(value, list):
        return [resolve(item, revision) for item in value]
    return max(1, revision + value.plus) if isinstance(value, Now) else value


class Oracle(contextlib.ExitStack):
    """`strict`: the deliberate differences are mismatches, too."""

    def __init__(self, start_subject=servers.vaultdb, strict=False):
        super().__init__()
        self.start_subject, self.strict = start_subject, strict
        # Counts the requests of cases by call or by error, without those that the oracle adds.
        self.outcomes = collections.Counter()
        self.events = 0
        self.sessions = []

    def start(self):
        etcd, self.subject = self.enter_context(servers.etcd()), self.enter_context(self.start_subject())
        self.sessions = [Session(etcd), Session(self.subject)]
        self.callback(self.disconnect)
        self.revision, self.compacted, self.watches = 1, 0, {}

    def disconnect(self):
        while self.sessions:
            self.sessions.pop().close()

    def mismatch(self, case, setup=RESET):
        """Describes the first one, if there is any. The next case then gets new servers."""
        if not self.sessions:
            self.start()
        try:
            for step in setup:
                self.step(*step)
            self.outcomes.update(filter(None, (self.step(*step) for step in case)))
            self.finish_watches()
        except Mismatch as mismatch:
            self.close()
            return str(mismatch)
        return None

    def step(self, call, fields):
        """The outcome, or None if no request was sent."""
        if call in ("Compact", "Crash"):
            # Otherwise it would depend on timing which events they get.
            self.finish_watches()
        if call == "Crash":
            return self.crash()
        request = REQUESTS[call](**resolve(fields, self.revision))
        if not self.strict and differences.applies(request, self.compacted):
            return None
        answer = self.compare(request, lambda session: session.call(call, request))
        if isinstance(answer, Error):
            return answer.text
        self.revision = answer.header.revision
        if call == "Compact":
            self.compacted = request.revision
        if call == "Watch" and not answer.canceled:
            self.watches[answer.watch_id] = request
        return call

    def compare(self, request, ask):
        expected, found = map(ask, self.sessions)
        if expected != found:
            raise Mismatch(
                f"--- {request.DESCRIPTOR.name} at revision {self.revision}, compacted at {self.compacted}\n{request}\n"
                f"--- etcd\n{expected}\n--- VaultDB\n{found}"
            )
        return expected

    def crash(self):
        """Only VaultDB is killed: its answers must not change."""
        self.sessions.pop().close()
        self.subject.kill(0)
        self.subject.restart(0)
        self.subject.wait_leader()
        self.sessions.append(Session(self.subject))
        # A serializable read may be stale until the log is applied again.
        self.step("Range", {"key": b"\0", "range_end": b"\0"})

    def finish_watches(self):
        """Gives each watch a last event to wait for. etcd does not always answer a request for progress."""
        if self.watches:
            keys = sorted({request.key or b"\0" for request in self.watches.values()})
            for operation in ("request_put", "request_delete_range", "request_put"):
                self.step("Txn", {"success": [{operation: {"key": key}} for key in keys]})
        while self.watches:
            watch_id, request = self.watches.popitem()
            answer = self.compare(request, lambda session: session.stream.finish(watch_id, self.last_event(request)))
            self.events += len(answer.events)
        for session in self.sessions:
            session.end_stream()

    def last_event(self, watch):
        if watch.start_revision != 0 and watch.start_revision < self.compacted:
            # The server ends it.
            return INT64_MAX
        last = {rpc.WatchCreateRequest.NODELETE: self.revision - 1, rpc.WatchCreateRequest.NOPUT: self.revision}
        return max((at for without, at in last.items() if without not in watch.filters and at >= watch.start_revision), default=0)
