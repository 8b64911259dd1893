"""Checks every acknowledged write on every node at the end, and summarizes the results."""

import http.client
import json
import textwrap
import time
from dataclasses import dataclass, field

import api
import banner
import history
from terminal import WIDTH, duration

LIST_SECONDS_MAX = 60
SERVED_PERCENT_GOAL = 99.9
KEYS_SHOWN_MAX = 5


@dataclass
class Verdict:
    # Of the load.
    requests: list
    # Writes besides the load. They must not be lost either, but do not count for availability.
    probes: list
    slots: history.Slots
    # history.Contents of each node; None if the node could not be read, with the reason in `failures`.
    contents: list
    results: list
    steps_planned: int
    failures: list = field(default_factory=list)
    # last_act.Loss, if that act ran. All other fields describe the time before it.
    loss: object = None

    def count(self, state):
        return sum(request.state == state for request in [*self.requests, *self.probes])

    @property
    def lost(self):
        return len({key for found in self.contents if found for key in found.lost})

    @property
    def served_percent(self):
        return 100 * history.served(self.requests) / len(self.requests) if self.requests else 0.0

    @property
    def available_percent(self):
        return 100 * self.slots.covered / self.slots.total if self.slots.total else 0.0

    @property
    def nodes_agree(self):
        """Whether the same writes with an unknown outcome took effect on every node."""
        effective = [found.effective for found in self.contents if found]
        return all(each == effective[0] for each in effective)

    @property
    def slowest(self):
        done = [result for result in self.results if result.recovery is not None]
        return max(done, key=lambda result: result.recovery, default=None)

    def reasons(self):
        """Why the demo failed; empty if it passed."""
        found = list(self.failures)
        for node, each in enumerate(self.contents):
            if each is not None:
                for what, keys in (("lost", each.lost), ("wrong", each.wrong), ("refused but present", each.refused)):
                    if keys:
                        found.append(f"node{node}: {len(keys)} {what}: {', '.join(sorted(keys)[:KEYS_SHOWN_MAX])}")
        if not self.count(history.ACKNOWLEDGED):
            found.append("no write was acknowledged")
        if not self.nodes_agree:
            found.append("the nodes do not hold the same writes")
        found += [f"{result.title}: {result.failure}" for result in self.results if result.failure]
        if len(self.results) < self.steps_planned:
            found.append(f"{self.steps_planned - len(self.results)} steps did not run")
        if self.loss:
            found += [f"restore: {reason}" for reason in self.loss.reasons]
        return found

    @property
    def passed(self):
        return not self.reasons()

    def table(self):
        rows = [("fault", "detected", "serving", "healthy", "write gap", "healed by")]
        for each in self.results:
            times = (duration(seconds) for seconds in (each.detected, each.serving, each.healthy, each.gap))
            rows.append((each.title, *times, each.failure or each.healed_by))
        widths = [max(len(row[column]) for row in rows) for column in range(5)]
        for row in rows:
            cells = [row[0].ljust(widths[0])] + [row[column].rjust(widths[column]) for column in range(1, 5)]
            yield "  ".join([*cells, row[5]]).rstrip()

    def details(self):
        """Lines for the log file."""
        yield from self.table()
        effective = next((len(found.effective) for found in self.contents if found), 0)
        yield (
            f"not acknowledged: {self.count(history.UNKNOWN):,} with an unknown outcome ({effective} took effect),"
            f" {self.count(history.REFUSED):,} refused"
        )
        yield f"availability: {self.available_percent:.2f} % of {self.slots.total:,} slots of 100 ms had an acknowledged write"
        if self.slowest:
            yield f"recovery: {duration(self.slowest.recovery)} at most ({self.slowest.title})"
        if actors := [result for result in self.results if result.replaced is not None]:
            detected, replaced = max(each.detected for each in actors), max(each.replaced for each in actors)
            yield (
                f"actors: {len(actors)} panicked or hung: detected within {duration(detected)}, replaced within"
                f" {1000 * replaced:.0f} ms after that"
            )
        if self.loss and not self.loss.reasons:
            yield f"restore: the last {self.loss.writes:,} acknowledged writes were lost, and all earlier ones are on every node"

    def lines(self):
        """(text, style) of each line on the screen."""
        met = self.served_percent >= SERVED_PERCENT_GOAL
        yield (
            f"{self.served_percent:.3f} % of writes were acknowledged within {history.SERVED_SECONDS_MAX:.0f} s"
            f" (goal {SERVED_PERCENT_GOAL} %{'' if met else ': missed'}).", "plain" if met else "warn",
        )
        yield f"The longest time without a write was {duration(self.slots.gap)}.", "plain"
        yield "", "plain"
        total = f"{self.count(history.ACKNOWLEDGED):,} writes, {self.lost:,} lost"
        checked = f"{total} (checked on {sum(map(bool, self.contents))} of {len(self.contents)} nodes)"
        if self.passed:
            yield from ((line, "good") for line in banner.lines(total))
            yield f"passed: {checked}", "plain"
        else:
            for reason in self.reasons():
                yield from ((line, "bad") for line in textwrap.wrap(reason, WIDTH, subsequent_indent="  "))
            yield f"failed: {checked}", "bad"
        if self.loss:
            yield self.loss.line()

    def to_json(self):
        return {
            "passed": self.passed, "reasons": self.reasons(), "requests": len(self.requests),
            "acknowledged": self.count(history.ACKNOWLEDGED), "unknown": self.count(history.UNKNOWN),
            "refused": self.count(history.REFUSED), "lost": self.lost, "nodes_checked": sum(map(bool, self.contents)),
            "served_within_2_s_percent": self.served_percent, "slots_100_ms": self.slots.total,
            "slots_with_acknowledged_write": self.slots.covered, "available_percent": self.available_percent,
            "longest_gap_s": self.slots.gap, "slowest_recovery_s": self.slowest.recovery if self.slowest else None,
            "slowest_recovery_of": self.slowest.title if self.slowest else None,
            "restore": {"lost": self.loss.writes, "lost_s": self.loss.seconds} if self.loss and not self.loss.reasons else None,
            "steps": [
                {"title": each.title, "at_s": each.at, "lasts_s": each.lasts, "detected_s": each.detected,
                 "noticed": each.detected_by, "actor_rebuilt_s": each.replaced, "back_s": each.serving, "whole_s": each.healthy,
                 "recovery_s": each.recovery, "longest_gap_s": each.gap, "healed_by": each.healed_by, "failure": each.failure}
                for each in self.results
            ],
        }


def check_nodes(ports, requests, prefix, token):
    """Compares the keys in every node's own store with the outcomes. Returns the contents of each node, and why some could not be
    read."""
    contents, failures = [], []
    for node, port in enumerate(ports):
        try:
            revision = current_revision(port)
            query = f"consistency=stale&min_revision={revision}&timeout={LIST_SECONDS_MAX}s"
            contents.append(history.check(requests, api.listing(port, prefix, query, LIST_SECONDS_MAX), token))
        except (OSError, http.client.HTTPException, ValueError) as error:
            contents.append(None)
            failures.append(f"the keys on node{node} could not be read: {error}")
    return contents, failures


def current_revision(port):
    """The revision of a linearizable read: at least that of every write acknowledged before."""
    once = api.connection(port, LIST_SECONDS_MAX)
    try:
        once.request("GET", "/v1/kv?limit=1&timeout=10s")
        answer = once.getresponse()
        answer.read()
        if answer.status != 200:
            raise http.client.HTTPException(f"status {answer.status} for a linearizable read")
        return int(answer.headers["Vault-Revision"])
    finally:
        once.close()


def write_json(verdict, path, more):
    with open(path, "w", encoding="utf-8") as file:
        json.dump({**more, "ended": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), **verdict.to_json()}, file, indent=1)
        file.write("\n")
