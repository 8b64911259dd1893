"""Records the writes of a test, and judges what nodes serve.

One rule covers lost, changed and invented keys: a key must have its last acknowledged state, or that of a write of unknown outcome.
"""

import contextlib
import hashlib
import threading
import uuid
from collections.abc import Collection, Iterable, Mapping

from checks import Failed
from endpoint import exchange
from sites import Item, SiteNode

SMALL_BYTES = 32
# A state is the hash of a value and its lease, so that large values take no memory.
State = tuple[str, str | None]


def state_of(item: Item) -> State:
    return hashlib.sha1(item.value).hexdigest(), item.lease


class Ledger:
    """Several threads may use it at once."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.acknowledged: dict[str, State] = {}
        # A write of unknown outcome may take effect at any time.
        self.undecided: dict[str, set[State]] = {}

    def attempt(self, key: str, item: Item) -> None:
        with self.lock:
            self.undecided.setdefault(key, set()).add(state_of(item))

    def acknowledge(self, key: str, item: Item) -> None:
        state = state_of(item)
        with self.lock:
            self.acknowledged[key] = state
            self.undecided.get(key, set()).discard(state)

    def delete(self, keys: Iterable[str]) -> None:
        with self.lock:
            for key in list(keys):
                del self.acknowledged[key]

    def excuse(self, keys: Iterable[str]) -> None:
        """From now on, these acknowledged writes may be missing."""
        with self.lock:
            for key in list(keys):
                self.undecided.setdefault(key, set()).add(self.acknowledged.pop(key))

    def keys(self) -> set[str]:
        """Returns the keys that must exist."""
        with self.lock:
            return set(self.acknowledged)

    def write(self, node: SiteNode, cluster_id: str | None = None, size: int = SMALL_BYTES, key: str = "") -> str | None:
        """Writes a value that cannot be compressed, by default to a new key. Returns the key if the write was acknowledged."""
        key = key or f"{node.name}/{uuid.uuid4().hex}"
        item = Item(hashlib.shake_128(key.encode()).digest(size))
        self.attempt(key, item)
        if not node.put(key, item.value, cluster_id):
            return None
        self.acknowledge(key, item)
        return key

    def allows(self, key: str, item: Item) -> bool:
        with self.lock:
            return state_of(item) in {self.acknowledged.get(key), *self.undecided.get(key, ())}

    def difference(self, found: Mapping[str, Item], required: Collection[str]) -> str:
        """Describes what is wrong with a listing, or returns nothing. `required` was acknowledged before the listing began."""
        kinds = {
            "acknowledged writes are missing": [key for key in required if key not in found],
            "keys have a state that no write explains": [key for key, item in found.items() if not self.allows(key, item)],
        }
        return "; ".join(f"{len(keys)} {kind}, such as {[key[:50] for key in keys[:3]]}" for kind, keys in kinds.items() if keys)

    def is_listed_by(self, node: SiteNode, cluster_id: str | None = None, required: Collection[str] | None = None) -> bool:
        """A node may refuse the read, but a linearizable response must be right. By default, all keys are required."""
        required = self.keys() if required is None else required
        found = node.items(cluster_id)
        if found is not None and (difference := self.difference(found, required)):
            raise Failed(f"on {node.name}, {difference}")
        return found is not None

    def is_read_from(self, node: SiteNode) -> bool:
        """Does the same as `is_listed_by` with one read for each key, which takes another path through the store."""
        with contextlib.closing(node.endpoint(node.http_port).connect()) as connection:
            for position, key in enumerate(self.keys()):
                # After one linearizable read, the node has all earlier writes.
                level = "stale" if position else "linearizable"
                status, value = exchange(connection, "GET", f"/v1/kv/{key}?timeout=1s&consistency={level}", None, {})
                if status == 404 or (status == 200 and not self.allows(key, Item(value))):
                    raise Failed(f"{node.name} responds with {status} and another value for {key}")
                if status != 200:
                    return False
        return True
