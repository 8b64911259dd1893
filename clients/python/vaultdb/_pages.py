"""Reads the results that come in pages.

These are no asynchronous generators, because an event loop closes those when it ends, even if they serve the blocking client.
"""

import contextlib
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, TypeVar

from ._encoding import Parameter, field, with_query
from ._nodes import Nodes
from ._transport import Answer, Request
from ._types import NotApplied

T = TypeVar("T")
Page = list[dict[str, Any]]

# Only a search can lose its cursor this often without finding a key.
_RESUMES_WITHOUT_PROGRESS_MAX = 10


class Pages(AsyncIterator[T]):
    """Yields the entries of all pages. `next_page` returns None after the last."""

    def __init__(self, next_page: Callable[[], Awaitable[Page | None]], convert: Callable[[dict[str, Any]], T]) -> None:
        self._next_page = next_page
        self._convert = convert
        self._entries: deque[dict[str, Any]] = deque()

    async def __anext__(self) -> T:
        while not self._entries:
            if (page := await self._next_page()) is None:
                raise StopAsyncIteration
            self._entries.extend(page)
        return self._convert(self._entries.popleft())


class Chain:
    """Each response has its entries in the field `name`, and the path of the next request."""

    def __init__(self, nodes: Nodes, path: str, name: str) -> None:
        self._nodes = nodes
        self._path: str | None = path
        self._name = name

    async def next_page(self) -> Page | None:
        if self._path is None:
            return None
        page = (await self._nodes.request(Request("GET", self._path))).json()
        self._path = page["next"]
        return list(page[self._name])


class Listing:
    """The keys of one revision."""

    def __init__(self, nodes: Nodes, route: str, stale: bool, **parameters: Parameter) -> None:
        self._nodes = nodes
        self._route = route
        self._parameters = parameters | {"consistency": "stale" if stale else None}
        # The response that began the cursor. Its node has the view, and others serve the pages from their history.
        self._origin: Answer | None = None
        self._cursor: str | None = None
        self._revision = 0
        self._last_key = b""
        self._resumes = 0

    async def next_page(self) -> Page | None:
        if self._origin and self._cursor is None:
            return None
        try:
            answer = await self._nodes.request(self._request(cursor=self._cursor))
            self._origin = self._origin or answer
        except NotApplied as error:
            if error.code != "cursor_expired" or self._origin is None or self._resumes >= _RESUMES_WITHOUT_PROGRESS_MAX:
                raise
            self._resumes += 1
            answer = await self._resume(self._origin)
            self._origin = answer
        page = answer.json()
        self._cursor, self._revision = page["next"], page["revision"]
        # A listing that was resumed begins with the last key.
        items = [item for item in page["items"] if field(item, "key") > self._last_key]
        if items:
            self._last_key = field(items[-1], "key")
            self._resumes = 0
        return items

    async def _resume(self, origin: Answer) -> Answer:
        """Goes on from the revision, for a node of another release or a recovered cluster, which refuse the cursor."""
        try:
            answer = await self._nodes.request(self._request(revision=self._revision, start=self._last_key))
        except NotApplied as error:
            if error.code == "compacted":
                # The node with the view may only have been slow, and it needs no history.
                with contextlib.suppress(NotApplied):
                    return await self._nodes.only(origin.endpoint).request(self._request(cursor=self._cursor))
            raise
        answer.check_continues(origin)
        return answer

    def _request(self, **position: Parameter) -> Request:
        return Request("GET", with_query(self._route, **self._parameters | position))
