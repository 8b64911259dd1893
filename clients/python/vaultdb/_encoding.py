"""Puts bytes into paths, headers and JSON, and takes them out again."""

import base64
import json
import uuid
from datetime import timedelta
from typing import Any
from urllib.parse import quote, urlencode

from ._types import Change, Item, NotApplied, Version

Parameter = str | bytes | int | timedelta | None
# A number counts seconds.
Duration = float | timedelta


def note_headers(note: str | None) -> dict[str, str]:
    if note is None:
        return {}
    # A line break would end the header. The node checks the rest.
    if any(character < " " or character == "\x7f" for character in note):
        raise NotApplied("a note must be one line, without control characters", "invalid_parameter")
    return {"Vault-Note": note}


def write_headers(if_revision: int | None = None, if_absent: bool = False, *, note: str | None = None) -> dict[str, str]:
    # The same for all attempts, so the cluster applies at most one.
    headers = {"Idempotency-Key": str(uuid.uuid4())} | note_headers(note)
    if if_revision is not None:
        headers["If-Match"] = f'"{int(if_revision)}"'
    if if_absent:
        headers["If-None-Match"] = "*"
    return headers


def to_bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else memoryview(text).tobytes()  # None raises TypeError.


def to_seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def duration_text(duration: Duration) -> str:
    return f"{to_seconds(duration)}s"


def key_path(key: str | bytes) -> str:
    return "/v1/kv/" + quote(key, safe="")


def with_query(path: str, **values: Parameter) -> str:
    given = {name: _as_parameter(value) for name, value in values.items() if value is not None}
    return f"{path}?{urlencode(given, quote_via=quote)}" if given else path


def _as_parameter(value: Parameter) -> Parameter:
    if isinstance(value, timedelta):
        return duration_text(value)
    return json.dumps(value) if isinstance(value, bool) else value


def as_json(part: Any) -> Any:
    """Gives the bytes in a transaction the fields that end in _base64."""
    if isinstance(part, dict):
        raw = {name: value for name, value in part.items() if isinstance(value, bytes | bytearray | memoryview)}
        encoded = {f"{name}_base64": base64.b64encode(value).decode() for name, value in raw.items()}
        return encoded | {name: as_json(value) for name, value in part.items() if name not in raw}
    return [as_json(each) for each in part] if isinstance(part, list | tuple) else part


def to_item(item: dict[str, Any]) -> Item:
    return Item(field(item, "key"), field(item, "value"), item["revision"])


def to_change(entry: dict[str, Any]) -> Change:
    keys = [field(changed, "key") for changed in entry["keys"]]
    change = Change(entry["revision"], entry["time_ms"], entry.get("author"), keys, entry["count"])
    change.note = entry.get("note")
    return change


def to_version(entry: dict[str, Any]) -> Version:
    value = None if entry["state"] is None else field(entry["state"], "value")
    version = Version(value, entry["revision"], entry["time_ms"], entry.get("author"))
    version.note = entry.get("note")
    return version


def revision_of_etag(etag: str) -> int:
    """A proxy may have turned "7" into W/"7" or "7-gzip"."""
    return int(etag.removeprefix("W/").strip('"').partition("-")[0])


def field(item: dict[str, str], name: str) -> bytes:
    return item[name].encode() if name in item else base64.b64decode(item[f"{name}_base64"])
