"""The last act: all nodes lose their disks under load, and the cluster is restored from the archive of its continuous backup.

The newest writes may be lost here, so it runs only after those of the other steps have been checked.
"""

import http.client
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import api
import checks
import history
import load
import verdict
from experiment import WRITE_SECONDS_MAX, Experiment, Result

NAME = "restore"
PREFIX = f"{load.PREFIX}last/"
LOST_SECONDS_GOAL = 15
ARCHIVED_SECONDS_MAX = 60
# The disks are lost at a random moment this long after an upload, so that the result does not flatter the backup.
DELAY_SECONDS_MAX = 10.0


@dataclass
class Loss:
    """What the restored cluster lacks."""

    writes: int = 0
    # From the first acknowledged write that is missing to the last one.
    seconds: float = 0.0
    # Why the act failed; empty if it passed.
    reasons: list[str] = field(default_factory=list)

    def line(self) -> tuple[str, str]:
        if self.reasons:
            return "Then all five disks were lost, and the restore failed.", "bad"
        met = self.seconds <= LOST_SECONDS_GOAL
        goal = f"goal {LOST_SECONDS_GOAL} s{'' if met else ': missed'}"
        return f"Then all disks were lost, and with them {self.seconds:.1f} s of writes ({goal}).", "plain" if met else "warn"


def judge(requests: Sequence[history.Request], contents: Sequence[history.Contents], archived: float) -> Loss:
    """Only the newest writes may be missing, and none that was acknowledged before the moment `archived`."""
    first = contents[0]
    missing = set(first.lost)
    acknowledged = [request for request in requests if request.state == history.ACKNOWLEDGED]
    lost = [request for request in acknowledged if request.key in missing]
    present = [request for request in requests if request.key in first.effective]
    present += [request for request in acknowledged if request.key not in missing]
    # A write that was sent after another was acknowledged has the higher revision.
    complete_until = max([archived, *(request.due for request in present)])
    holes = [request.key for request in lost if request.ended < complete_until]
    problems = {
        "lost although they were archived": holes,
        "wrong": [key for found in contents for key in found.wrong],
        "refused but present": [key for found in contents for key in found.refused],
    }
    reasons = [
        f"{len(set(keys))} {what}: {', '.join(sorted(set(keys))[:verdict.KEYS_SHOWN_MAX])}" for what, keys in problems.items() if keys
    ]
    if any((set(found.lost), found.effective) != (missing, first.effective) for found in contents):
        reasons.append("the nodes do not hold the same writes")
    times = [request.ended for request in lost]
    return Loss(len(lost), max(times, default=0.0) - min(times, default=0.0), reasons)


def wait_archived(run: Experiment) -> float:
    """Returns a moment: a node reports that the archive has every write that was acknowledged before it."""
    moment = time.monotonic()
    try:
        revision = verdict.current_revision(run.cluster.ports[0])
    except (OSError, http.client.HTTPException) as error:
        raise checks.Failed(f"node0 does not report its revision: {error}") from None

    def archived() -> bool:
        return any(status and (status["backup"]["revision"] or 0) >= revision for status in run.watch.statuses())

    run.wait(f"the archive has revision {revision}", ARCHIVED_SECONDS_MAX, archived)
    return moment


def destroy_and_restore(run: Experiment) -> tuple[Result, float]:
    """Also returns the moment of `wait_archived`."""
    run.load.start()
    run.wait("the load writes", ARCHIVED_SECONDS_MAX, lambda: run.load.acknowledged_since(run.load.begin))
    archived = wait_archived(run)
    time.sleep(run.random.uniform(0.0, DELAY_SECONDS_MAX))
    result: Result = run.begin("wiped all five disks at once")
    run.cluster.kill_for(range(run.cluster.size), math.inf, wiped=True)
    # No retry may reach the restored cluster, where it would hide a lost write.
    run.load.stop(retry=False)
    result.detected = 0.0
    for line in run.cluster.restore().splitlines():
        run.terminal.log("restore", line)

    def writes() -> bool:
        answer = api.call(run.cluster.ports[0], "PUT", "/v1/kv/restored", b"yes", seconds=WRITE_SECONDS_MAX)
        return answer is not None and answer[0] == 200

    run.wait_serving("restored from the archive", writes)
    run.wait_healthy("node0 was restored, and the others joined it")
    return result, archived


def play(run: Experiment, earlier: Sequence[history.Request]) -> Loss:
    """`run.load` has not started yet, and writes below PREFIX. `earlier`: the writes of the other steps."""
    try:
        result, archived = destroy_and_restore(run)
    except checks.Failed as error:
        run.terminal.log("failed", str(error))
        return Loss(reasons=[str(error)])
    run.terminal.show(result.line())
    requests = [*earlier, *run.load.requests()]
    contents, failures = verdict.check_nodes(run.cluster.ports, requests, load.PREFIX, run.token)
    return Loss(reasons=failures) if failures else judge(requests, contents, archived)
