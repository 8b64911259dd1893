"""All clients watch at once, on all routes, while nodes stop and start."""

import json
import os
import threading
from urllib.parse import quote

import checks
from conftest import LIBRARIES
from deployment import PORTS, SECONDS_MAX

PREFIX = "watched keys/"
# In Latin-1, the second byte of Å is a line break.
VALUE = "Zürich, Århus \x85\u2028\n🙂"
RECONNECT_SECONDS = 0.5


class Reader:
    """Follows the steps of docs/develop/watches.md with a plain HTTP client."""

    def __init__(self, client, since):
        self.client = client
        self.since = since
        self.watched = {"changes": [], "breaks": 0}
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.follow, daemon=True)
        self.thread.start()

    def follow(self):
        while not self.ended.wait(RECONNECT_SECONDS):
            pending = []
            for line in self.client.lines(prefix=PREFIX, since=self.since):
                name, _, text = line.partition(": ")
                if name == "data":
                    pending.append(json.loads(text))
                elif name == "id":
                    self.watched["changes"] += [data for data in pending if "key" in data]
                    self.since, pending = int(text), []
                if self.ended.is_set():
                    return
            self.watched["breaks"] += 1

    def state(self):
        assert self.thread.is_alive()
        return self.watched


class EventSource:
    def __init__(self, browser, since):
        self.page = browser.session
        self.page.evaluate("query => listen(query)", {"prefix": PREFIX, "since": since})

    def state(self):
        return self.page.evaluate("watched")


def write(deployment, key):
    """Returns the revision. Just after a restart, the cluster may still elect its leader."""
    node, once = deployment.endpoint(), {"Idempotency-Key": os.urandom(8).hex()}

    def attempt():
        status, body = node.request("PUT", "/v1/kv/" + quote(key), VALUE.encode(), once)
        return status == 200 and json.loads(body)["revision"]

    return checks.wait_until("a write succeeds", SECONDS_MAX, attempt)


def wait_for_all(watchers, what, condition):
    for name, watcher in watchers.items():
        checks.wait_until(f"{name} {what}", SECONDS_MAX, lambda name=name, watcher=watcher: condition(name, watcher.state()))


def wait_for_refusals(watchers):
    """The first break may only be the end of the open stream. The second is a refused attempt."""
    before = {name: watcher.state()["breaks"] for name, watcher in watchers.items()}
    wait_for_all(watchers, "is refused", lambda name, state: state["breaks"] >= before[name] + 2)


def test_each_change_arrives_once_through_a_restart_and_two_outages(deployment, connect):
    since = write(deployment, "unwatched")
    watchers = {
        f"{library} via {route}": (EventSource if library == "browser" else Reader)(connect(library, route), since)
        for library in LIBRARIES
        for route in PORTS
    }
    written = []

    def check_next_change():
        written.append((PREFIX + "a+b", VALUE, write(deployment, PREFIX + "a+b")))
        wait_for_all(watchers, f"has change {len(written)}", lambda _, state: len(state["changes"]) >= len(written))
        for name, watcher in watchers.items():
            assert [(data["key"], data["value"], data["revision"]) for data in watcher.state()["changes"]] == written, name

    readers = [watcher for watcher in watchers.values() if isinstance(watcher, Reader)]
    try:
        check_next_change()
        # The direct route leads to node 0. It restarts, then loses its quorum, and at last the proxies have no node left.
        for nodes in ([0], [1, 2], [0, 1, 2]):
            with deployment.stopped(*nodes):
                if len(nodes) > 1:
                    wait_for_refusals(watchers)
            check_next_change()
    finally:
        for reader in readers:
            reader.ended.set()
    write(deployment, PREFIX + "end")
    for reader in readers:
        reader.thread.join(SECONDS_MAX)
