"""Ranges that are read in pages give the same answers as etcd."""

from oracle import Oracle

VARIANTS: list[dict[str, int]] = [{}, {"limit": 3}, {"limit": 3, "sort_order": 2}, {"min_mod_revision": 3}]


def test_streamed_ranges_give_equal_answers() -> None:
    puts = [("Put", {"key": bytes([key]), "value": bytes([key]) * 9_000}) for key in b"cadbeca"]
    ranges = [("Range", {"key": b"a", "range_end": b"z", **fields}) for fields in VARIANTS]
    with Oracle(strict=True) as oracle:
        mismatch = oracle.mismatch([*puts, *ranges])
    assert not mismatch, mismatch
