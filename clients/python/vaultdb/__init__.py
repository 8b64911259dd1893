"""Clients for VaultDB, with failover and safe retries. They need only the standard library of Python 3.10 or later."""

from ._async_client import AsyncClient, AsyncHeldLock, AsyncLease, AsyncWatch
from ._client import Client, HeldLock, Lease, Watch
from ._types import Change, ConditionFailed, Error, Event, Item, LeaseLost, Lock, NotApplied, OutcomeUnknown, Undone, Version

__all__ = [
    "AsyncClient", "AsyncHeldLock", "AsyncLease", "AsyncWatch", "Change", "Client", "ConditionFailed", "Error", "Event", "HeldLock",
    "Item", "Lease", "LeaseLost", "Lock", "NotApplied", "OutcomeUnknown", "Undone", "Version", "Watch",
]
