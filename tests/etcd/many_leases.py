"""Writes leases into the database of a stopped etcd that has none. To grant a million of them would take minutes."""

import struct
from pathlib import Path

# A page of bbolt begins with its number, its kind, the count of its elements, and the count of further pages that it takes.
PAGE_HEADER = struct.Struct("<QHHI")
BRANCH = 1
LEAF = 2
ELEMENT_BYTES = 16
LEASES_PER_LEAF = 50_000
# These are offsets in the first two pages.
PAGE_BYTES_AT = 24
PAGE_COUNT_AT = 56
CHECKSUM_AT = 72
# A bucket's name is followed by the number of its root page. An empty bucket has none.
EMPTY_BUCKET = b"lease" + bytes(8)
TTL_OF_AN_HOUR = b"\x10\x90\x1c"


def stored_lease(number: int) -> bytes:
    """Returns the message in protobuf, with three bytes for every ID."""
    return bytes([8, number & 127 | 128, number >> 7 & 127 | 128, number >> 14]) + TTL_OF_AN_HOUR


def fnv1a(data: bytes) -> int:
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return value


def write_leases(database: Path, count: int) -> None:
    file = bytearray(database.read_bytes())
    assert EMPTY_BUCKET in file
    (page_bytes,) = struct.unpack_from("<I", file, PAGE_BYTES_AT)
    added = bytearray()

    def add_page(kind: int, entries: list[tuple[int, bytes | int]]) -> int:
        """Each entry has an ID, and the lease in a leaf or the number of a page in a branch. Returns the number of the new page."""
        elements = bytearray()
        data = bytearray()
        for position, (key, value) in enumerate(entries):
            distance = (len(entries) - position) * ELEMENT_BYTES + len(data)
            data += key.to_bytes(8, "big")
            if kind == LEAF:
                elements += struct.pack("<4I", 0, distance, 8, len(value))
                data += value
            else:
                elements += struct.pack("<2IQ", distance, 8, value)
        number = (len(file) + len(added)) // page_bytes
        further = (PAGE_HEADER.size + len(elements) + len(data)) // page_bytes
        page = PAGE_HEADER.pack(number, kind, len(entries), further) + elements + data
        added.extend(page.ljust((further + 1) * page_bytes, b"\0"))
        return number

    leaves = []
    for first in range(1, count + 1, LEASES_PER_LEAF):
        numbers = range(first, min(first + LEASES_PER_LEAF, count + 1))
        leaves.append((first, add_page(LEAF, [(number, stored_lease(number)) for number in numbers])))
    root = add_page(BRANCH, leaves)
    file = file.replace(EMPTY_BUCKET, b"lease" + struct.pack("<Q", root)) + added
    for meta in (0, page_bytes):
        struct.pack_into("<Q", file, meta + PAGE_COUNT_AT, len(file) // page_bytes)
        struct.pack_into("<Q", file, meta + CHECKSUM_AT, fnv1a(file[meta + PAGE_HEADER.size:meta + CHECKSUM_AT]))
    database.write_bytes(file)
