"""The status lines: the current fault, a tile for each node, and the load of the last minute. A line is a list of (text, style)."""

import time

import history
from terminal import bars

MINUTE_SECONDS = 60
# Five tiles with their borders fill a line.
TILE_TEXT_WIDTH = 11


def short(revision):
    """At most 7 characters. After a restore, a revision has 16 digits, of which the last ones change."""
    if revision < 1e6:
        return f"{revision:,}"
    return f"{revision / 1e6:.1f} M" if revision < 1e9 else f"…{revision % 10**6:06}"


def describe(status):
    """The rows of a node's tile, and its style."""
    if status is None:
        return ("down", "", ""), "bad"
    role, health = status["node"]["state"], status["health"]["state"]
    if role == "starting":
        return (role, "", ""), "warn"
    style = {"healthy": "head" if role == "leader" else "good", "degraded": "warn"}.get(health, "bad")
    return (role, health, f"rev {short(status['store']['revision'])}"), style


def tile(node, status):
    rows, style = describe(status)
    texts = [
        f"┌{f' node{node} ':─^{TILE_TEXT_WIDTH + 2}}┐",
        *(f"│ {row:^{TILE_TEXT_WIDTH}} │" for row in rows),
        f"└{'─' * (TILE_TEXT_WIDTH + 2)}┘",
    ]
    return [(f" {text}" if node else text, style) for text in texts]


def tiles(statuses):
    return [list(line) for line in zip(*(tile(node, status) for node, status in enumerate(statuses)))]


def load_line(load):
    now = load.end or time.monotonic()
    # Whole seconds only, so that finished bars keep their height.
    end = load.begin + int(now - load.begin)
    # Index 0 is the latest second.
    per_second = [0] * MINUTE_SECONDS
    for request in load.recent(end - MINUTE_SECONDS):
        if request.state == history.ACKNOWLEDGED and request.ended < end:
            per_second[min(MINUTE_SECONDS - 1, int(end - request.ended))] += 1
    return [(f"{per_second[0]:>5,} writes/s  ", "plain"), (bars(per_second[::-1], load.rate).lstrip(), "good")]


def fault_lines(result):
    if result is None or result.failure or result.healthy is not None:
        return []
    return [[(f"• {result.title}: {'waiting' if result.detected is None else 'repairing'} ...", "warn")]]


def lines(watch, load, experiment):
    if load.begin is None:
        return []
    return [*fault_lines(experiment.result), [], *tiles(watch.statuses()), load_line(load)]
