"""Writes keys, and knows which of them are in the real cluster. The others may have gone to a younger one."""

import contextlib
import threading
import time
from collections.abc import Iterator

from ledger import SMALL_BYTES, Ledger
from sites import Item, SiteNode

PAUSE_SECONDS = 0.4


class Clients:
    def __init__(self) -> None:
        self.ledger = Ledger()
        self.in_real_cluster: set[str] = set()
        # Each client holds its lock during a write.
        self.turns: list[threading.Lock] = []

    def write(self, node: SiteNode, cluster_id: str, size: int = SMALL_BYTES) -> bool:
        key = self.ledger.write(node, cluster_id, size)
        if key:
            self.in_real_cluster.add(key)
        return bool(key)

    def start(self, node: SiteNode) -> None:
        """Like curl, this client does not ask which cluster responds. It ends with the case."""
        turn = threading.Lock()
        self.turns.append(turn)

        def keep_writing() -> None:
            while True:
                with turn:
                    self.ledger.write(node)
                time.sleep(PAUSE_SECONDS)

        threading.Thread(target=keep_writing, daemon=True).start()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for turn in self.turns:
                stack.enter_context(turn)
            yield

    def excuse_all_but(self, kept: set[str]) -> None:
        """A forced recovery loses the writes that no intact copy has."""
        self.ledger.excuse(self.ledger.keys() - kept)
        self.in_real_cluster &= kept

    def excuse_saved(self, saved: dict[str, Item]) -> None:
        """The writes of a younger cluster need only be in its backup."""
        candidates = (self.ledger.keys() - self.in_real_cluster) & saved.keys()
        self.ledger.excuse(key for key in candidates if self.ledger.allows(key, saved[key]))

    def find_known_keys(self, node: SiteNode, cluster_id: str) -> bool:
        return self.ledger.is_listed_by(node, cluster_id, self.in_real_cluster)

    def find_all_keys(self, node: SiteNode, cluster_id: str) -> bool:
        required = self.ledger.keys()
        is_listed = self.ledger.is_listed_by(node, cluster_id, required)
        if is_listed:
            self.in_real_cluster |= required
        return is_listed
