"""A client for VaultDB, with failover and safe retries. Needs only the standard library of Python 3.10 or later."""

from ._client import Client
from ._leases import HeldLock, Lease
from ._types import Change, ConditionFailed, Error, Event, Item, LeaseLost, Lock, NotApplied, OutcomeUnknown
from ._watch import Watch

__all__ = [
    "Change", "Client", "ConditionFailed", "Error", "Event", "HeldLock", "Item", "Lease", "LeaseLost", "Lock", "NotApplied",
    "OutcomeUnknown", "Watch",
]
