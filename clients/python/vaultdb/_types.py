"""What the client returns and raises."""

from typing import NamedTuple


class Error(Exception):
    """A request failed. `code` is the node's name for the error, such as "forbidden", if a node answered."""

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code


class NotApplied(Error):
    """The request has changed nothing and never will."""


class ConditionFailed(NotApplied):
    """The key does not meet `if_revision` or `if_absent`."""


class OutcomeUnknown(Error):
    """The write may have taken effect, or may still do so."""


class LeaseLost(Error):
    """The lease or the lock of a `with` block has ended, or could not be renewed in time."""


class Item(NamedTuple):
    key: bytes
    value: bytes
    revision: int


class Event(NamedTuple):
    key: bytes
    value: bytes | None  # None if the key was deleted
    revision: int


class Lock(NamedTuple):
    lease: str
    fence: int


class _ChangeFields(NamedTuple):
    revision: int
    time_ms: int | None
    author: str | None
    keys: list[bytes]  # the first 16
    key_count: int


class Change(_ChangeFields):
    """A revision in the log. Its note is not a part of the tuple."""

    note: str | None = None


class _VersionFields(NamedTuple):
    value: bytes | None  # None if the key was deleted
    revision: int
    time_ms: int | None
    author: str | None


class Version(_VersionFields):
    """A version of a key. Its note is not a part of the tuple."""

    note: str | None = None


class Undone(NamedTuple):
    restored: int
    deleted: int
    already_undone: int  # These keys had their earlier value, for example from an attempt whose response was lost.
    leased: int  # `skip_leased` has left these keys alone.
    revision_before: int  # An undo to this revision takes this one back.
