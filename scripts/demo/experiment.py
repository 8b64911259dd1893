"""What the steps of the demo use: inject a fault, wait until it is detected and repaired, record the times.

Every wait has a limit. After a step that exceeds one, no further fault is injected.
"""

import json
import random
import time
from dataclasses import dataclass

import api
import checks
import history
from load import PREFIX, outcome

INJECT_SECONDS_MAX = 30.0
DETECT_SECONDS_MAX = 30.0
SERVING_SECONDS_MAX = 60.0
HEALTHY_SECONDS_MAX = 90.0
POLL_SECONDS = 0.02
WRITE_SECONDS_MAX = 0.5
# Events that show that a fault was detected, that it was repaired, and that an actor failed.
DETECTIONS = {
    "degraded", "panicked", "hung", "failed", "escalated", "quarantined", "leader_changed", "peer_unreachable", "restarted",
}
REPAIRS = {"restarted", "repaired", "rebuilt"}
ACTOR_FAILURES = {"panicked", "hung"}


@dataclass
class Result:
    """The result of one step. Times are in seconds since the injection."""

    title: str
    # When the fault was injected, since the start of the demo.
    at: float
    # How long the fault itself lasts.
    lasts: float = 0.0
    detected: float | None = None
    detected_by: str = ""
    # From the failure of an actor to its replacement, by the node's events.
    replaced: float | None = None
    # The affected part serves requests again.
    serving: float | None = None
    # What works again by then, such as "writing again".
    resumed: str = ""
    # All nodes are healthy voters that have caught up.
    healthy: float | None = None
    healed_by: str = ""
    # Longest time without an acknowledged write.
    gap: float | None = None
    failure: str | None = None

    @property
    def recovery(self):
        """Time to a healthy cluster, from the end of the fault if it ended by itself."""
        if self.healthy is None:
            return None
        return self.healthy - self.lasts if self.healthy > self.lasts else self.healthy

    def line(self):
        """The line of a finished step on the screen."""
        if self.failure:
            return [(f"✗ {self.title}: failed", "bad")]
        return [("✓ ", "good"), (f"{self.title}: ", "plain"), (f"{self.resumed} after {self.serving:.2f} s", "good")]


class Experiment:
    def __init__(self, cluster, watch, load, terminal, token, seed):
        self.cluster = cluster
        self.watch = watch
        self.load = load
        self.terminal = terminal
        self.token = token
        self.random = random.Random(seed)
        self.result = None
        # When the fault was injected: monotonic and Unix time.
        self.moment = self.unix_moment = 0.0
        # Writes to specific nodes, besides the load. They are checked at the end as well.
        self.probes = []
        # How often files of each node were damaged since its disk was last empty.
        self.damaged = [0] * cluster.size

    def leader(self):
        return checks.wait_until("a leader", SERVING_SECONDS_MAX, self.watch.leader)

    def any_node(self):
        return self.random.randrange(self.cluster.size)

    def follower(self):
        # Exactly one draw, so that the later choices of a seed do not depend on who leads.
        distance = self.random.randrange(1, self.cluster.size)
        return (self.leader() + distance) % self.cluster.size

    def begin(self, title, lasts=0.0):
        self.result = Result(title, time.monotonic() - self.terminal.start, lasts)
        self.terminal.log("fault", title)
        self.moment, self.unix_moment = time.monotonic(), time.time()
        return self.result

    def inject(self, node, kind, **fields):
        body = json.dumps({"kind": kind, **fields}).encode()
        headers = {"Content-Type": "application/json"}
        # To flip bits, the node reads and syncs a whole file, which takes seconds on a busy machine.
        answer = api.call(self.cluster.ports[node], "POST", "/v1/faults", body, headers, seconds=INJECT_SECONDS_MAX)
        if answer is None or answer[0] != 200:
            reason = "no response" if answer is None else f"{answer[0]} {api.parsed(answer[1]).get('detail', '')}"
            raise checks.Failed(f"node{node} rejected the fault {kind}: {reason}")

    def end_fault(self, seconds_min):
        """Clears the fault on all nodes once it has lasted this long."""
        time.sleep(max(0.0, self.moment + seconds_min - time.monotonic()))
        for port in self.cluster.ports:
            self.wait("the fault is cleared", SERVING_SECONDS_MAX, lambda: api.call(port, "DELETE", "/v1/faults"))
        self.result.lasts = time.monotonic() - self.moment

    def wait(self, what, limit, check):
        """Returns the first result of `check` that is neither None nor False."""
        def checked():
            found = check()
            if (found is None or found is False) and self.cluster.broken:
                raise checks.Failed(self.cluster.broken)
            return found

        return checks.wait_until(what, limit, checked, POLL_SECONDS)

    def wait_detected(self, nodes=None, components=None, seen=None):
        """Waits for an event that detects the fault, on one of `nodes` and about one of `components` if they are given, or until
        `seen()` returns a description."""
        def first():
            for event in self.watch.since(self.unix_moment):
                matches = event.what in DETECTIONS and (nodes is None or event.node in nodes)
                if matches and (components is None or event.component in components):
                    return event.time - self.unix_moment, f"node{event.node}: {event.component} {event.what}: {event.detail}"
            text = seen() if seen else None
            return (time.monotonic() - self.moment, text) if text else None

        self.result.detected, self.result.detected_by = self.wait("the fault is detected", DETECT_SECONDS_MAX, first)

    def wait_serving(self, what, check):
        """Waits until the affected part serves requests again."""
        self.wait(what, SERVING_SECONDS_MAX, check)
        self.result.serving, self.result.resumed = time.monotonic() - self.moment, what
        self.terminal.log("service", f"{what} after {self.result.serving:.2f} s")

    def wait_replaced(self, node, component):
        """Waits until the node reports a replacement for a failed actor. Actors on one thread hang together, and any of them may
        be reported first."""
        def first(matches):
            return next((event.time for event in self.watch.since(self.unix_moment) if event.node == node and matches(event)), None)

        def replaced():
            failed = first(lambda event: event.what in ACTOR_FAILURES)
            restarted = first(lambda event: event.what == "restarted" and event.component == component)
            return None if failed is None or restarted is None else max(0.0, restarted - failed)

        self.result.replaced = self.wait(f"{component} is replaced", DETECT_SECONDS_MAX, replaced)

    def wait_healthy(self, by, repaired_node=None):
        """Waits until the cluster is healthy after the end of the fault. `by`: the explanation, unless an event of `repaired_node`
        has one."""
        end = self.moment + self.result.lasts
        problem = None

        def healthy():
            nonlocal problem
            problem = self.watch.problem(since=end)
            return problem is None

        try:
            self.wait("the cluster is healthy", self.result.lasts + HEALTHY_SECONDS_MAX, healthy)
        except checks.Failed as error:
            raise checks.Failed(f"{error} ({problem})") from None
        now = time.monotonic()
        self.result.healthy = now - self.moment
        self.result.healed_by = self.repair(repaired_node) or by
        self.result.gap = history.slots(self.load.recent(self.moment), self.moment, now).gap
        self.terminal.log(
            "healed", f"healthy after {self.result.healthy:.2f} s ({self.result.healed_by}); at most {self.result.gap:.2f} s"
            " without writes",
        )

    def repair(self, node):
        """What a node reports to have repaired, or None."""
        for event in self.watch.since(self.unix_moment):
            if event.node == node and event.what in REPAIRS and event.component != "cluster":
                return f"{event.component} {event.what.replace('_', ' ')}: {event.detail}"
        return None

    def writes_succeed(self):
        return self.load.acknowledged_since(self.moment)

    def write(self, node, limit):
        """Writes a new key to one node. Returns (key, outcome, response)."""
        key = f"{PREFIX}probe/{len(self.probes)}"
        due, path = time.monotonic(), f"/v1/kv/{key}?timeout={round(limit * 1000)}ms"
        value = history.value_of(key, self.token).encode()
        # Long enough to receive the node's own timeout response.
        answer = api.call(self.cluster.ports[node], "PUT", path, value, seconds=2 * limit)
        state = history.UNKNOWN if answer is None else outcome(*answer)
        self.probes.append(history.Request(key, due, time.monotonic(), state, 1))
        return key, state, answer

    def serves(self, node):
        """Whether the node itself acknowledges a write and returns it."""
        key, state, _ = self.write(node, WRITE_SECONDS_MAX)
        if state != history.ACKNOWLEDGED:
            return False
        read = api.call(self.cluster.ports[node], "GET", f"/v1/kv/{key}", seconds=WRITE_SECONDS_MAX)
        return read == (200, history.value_of(key, self.token).encode())
