"""The writes that were acknowledged, and the clients that make them."""

import base64
import contextlib
import hashlib
import itertools
import threading
import time
from collections.abc import Iterator

from clusters import Failed

from nodes import Node

SMALL_BYTES = 32
CLIENT_PAUSE_SECONDS = 0.4


class Ledger:
    """Every key is written once, so a key that is missing is a lost write."""

    def __init__(self) -> None:
        self.lock, self.numbers = threading.Lock(), itertools.count()
        self.acknowledged: dict[str, str] = {}
        # These are known to be in the real cluster. Others may have gone to a younger one.
        self.old: dict[str, str] = {}
        # The client of a node holds its lock during each write.
        self.turns: dict[str, threading.Lock] = {}

    def write(self, node: Node, cluster_id: str | None = None, size: int = SMALL_BYTES) -> bool:
        key = f"{node.name}/{next(self.numbers)}"
        # The value hardly shrinks in a table.
        value = base64.b64encode(hashlib.shake_128(key.encode()).digest(size)).decode()
        if node.request("PUT", f"/v1/kv/{key}?timeout=1s", value, cluster_id)[0] not in (200, 201):
            return False
        with self.lock:
            self.acknowledged[key] = value
        if cluster_id:
            self.old[key] = value
        return True

    def start_client(self, node: Node) -> None:
        """Like curl, the client does not ask which cluster answers. It ends with the sequence."""
        turn = self.turns[node.name] = threading.Lock()

        def keep_writing() -> None:
            while True:
                with turn:
                    self.write(node)
                time.sleep(CLIENT_PAUSE_SECONDS)

        threading.Thread(target=keep_writing, daemon=True).start()

    @contextlib.contextmanager
    def paused_clients(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for turn in self.turns.values():
                stack.enter_context(turn)
            yield

    def excuse_all_but(self, kept: set[str]) -> None:
        """A forced recovery loses the writes that no intact copy has."""
        with self.lock:
            for key in self.acknowledged.keys() - kept:
                del self.acknowledged[key]
                self.old.pop(key, None)

    def excuse_saved(self, saved: dict[str, str]) -> None:
        """The writes of a younger cluster need only be in its backup."""
        with self.lock:
            for key, value in saved.items():
                if self.acknowledged.get(key) == value and key not in self.old:
                    del self.acknowledged[key]

    def is_served_by(self, node: Node, cluster_id: str, only_old: bool = False) -> bool:
        """A node may refuse the read, but a linearizable answer must have every earlier write."""
        with self.lock:
            expected = dict(self.old if only_old else self.acknowledged)
        found = node.pairs(cluster_id=cluster_id)
        if found is None:
            return False
        if lost := [key for key, value in expected.items() if found.get(key) != value]:
            raise Failed(f"{node.name} lacks {len(lost)} of {len(expected)} acknowledged writes, and no backup has them: {lost[:5]}")
        self.old |= expected
        return True
