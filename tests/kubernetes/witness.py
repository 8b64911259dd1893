"""Counts up in an object while it watches that object, to show that a watcher sees every change once and in order."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import programs
from kubernetes_api import is_transient

WRITE_PAUSE_SECONDS = 0.05
# A request that the API server sends to a paused node ends only by its timeout.
WRITE_TIMEOUT = "timeout=1s"
# Clients renew their watches. This also bounds the wait for the end of the thread.
WATCH_SECONDS = 2
GONE = 410


def count_of(found):
    return int(found["metadata"].get("annotations", {}).get("count", 0))


class Witness:
    """A context manager. `cached`: the API server serves this resource from its cache. When it fills that cache anew, it tells
    watchers that they have missed changes (410 Gone). Only then may they miss any."""

    def __init__(self, api, collection, body, cached):
        self.api, self.collection, self.cached = api, collection, cached
        self.name = body["metadata"]["name"]
        self.path = f"{collection}/{self.name}"
        api.call("POST", collection, body)
        self.acknowledged = self.seen = 0
        self.writes_end, self.watch_ends = threading.Event(), threading.Event()
        self.threads = ThreadPoolExecutor()

    def __enter__(self):
        self.watcher = self.threads.submit(self.watch, self.relist())
        self.writer = self.threads.submit(self.write)
        return self

    def __exit__(self, error, *_):
        self.writes_end.set()
        try:
            self.writer.result()
            if not error:
                self.wait_seen(self.acknowledged)
        finally:
            self.watch_ends.set()
            self.watcher.result()

    def check(self):
        for thread in (self.writer, self.watcher):
            if thread.done():
                thread.result()

    def wait_acknowledged(self, more):
        count = self.acknowledged + more
        programs.wait_until(f"{self.path} counts to {count}", lambda: self.check() or self.acknowledged >= count)

    def wait_seen(self, count):
        programs.wait_until(f"the watcher of {self.path} sees {count}", lambda: self.check() or self.seen >= count)

    def write(self):
        """Each write is conditional on the one before, so the stored counts have no gap, whatever becomes of failed writes."""
        current = None
        while not self.writes_end.wait(WRITE_PAUSE_SECONDS):
            status, answer = self.api.send("PUT" if current else "GET", f"{self.path}?{WRITE_TIMEOUT}", current)
            # The API server asks the nodes in turn. With a read before each attempt, every attempt would meet the failed node.
            if is_transient(status):
                continue
            assert status in (200, 409), answer
            current = json.loads(answer) if status == 200 else None
            if current:
                assert count_of(current) >= self.acknowledged, f"{self.path} has lost a write"
                self.acknowledged = count_of(current)
                current["metadata"]["annotations"] = {"count": str(self.acknowledged + 1)}

    def relist(self):
        listed = self.api.get(f"{self.collection}?fieldSelector=metadata.name={self.name}")
        [found] = listed["items"]
        assert count_of(found) >= self.seen, f"the list of {self.collection} is older than its watch"
        self.seen = count_of(found)
        return listed["metadata"]["resourceVersion"]

    def watch(self, version):
        while not self.watch_ends.wait(WRITE_PAUSE_SECONDS):
            for event in self.api.watch(self.collection, version, WATCH_SECONDS):
                found = event["object"]
                if event["type"] == "ERROR":
                    if self.cached and found["code"] == GONE:
                        version = self.relist()
                    else:
                        assert is_transient(found["code"]), found
                    break
                assert int(found["metadata"]["resourceVersion"]) > int(version), f"{event} after version {version}"
                version = found["metadata"]["resourceVersion"]
                if found["metadata"]["name"] == self.name:
                    assert count_of(found) == self.seen + 1, f"{self.path} went from {self.seen} to {count_of(found)}"
                    self.seen += 1
