"""Earlier states, and changes of a whole prefix. Needs the variables of test_vaultdb.py."""

import unittest

import vaultdb
from test_vaultdb import NODE, client


class History(unittest.TestCase):
    def test_earlier_states_can_be_read(self):
        db, key = client(NODE), b"past/a +\xff"
        revisions = [db.put(key, b"\xfe%d" % number) for number in range(101)]
        db.delete(key)
        versions = list(db.history(key))
        self.assertEqual([version.value for version in versions[:2]], [None, b"\xfe100"])
        self.assertEqual([version.revision for version in versions[1:]], revisions[::-1])
        first = vaultdb.Item(key, b"\xfe0", revisions[0])
        self.assertEqual(db.get(key, revision=first.revision), first)
        self.assertEqual(list(db.items("past/", revision=first.revision)), [first])
        self.assertEqual(list(db.search("a +", "past/", revision=first.revision)), [first])
        self.assertEqual(list(db.children("past/", revision=first.revision)), [key])

    def test_every_write_takes_a_note(self):
        db = client(NODE)
        first = db.put("noted/a", "1", note="café")
        db.incr("noted/a", note="incr")
        db.copy("noted/a", "noted/b", note="copy")
        db.move("noted/b", "noted/c", note="move")
        db.txn({"then": [{"set": {"key": "noted/d", "value": ""}}]}, note="txn")
        db.delete("noted/d", note="delete")
        db.undo("noted/", first, note="undo")
        db.delete_prefix("noted/", note="prefix")
        db.put("noted/a", "")
        notes = [None, "prefix", "undo", "delete", "txn", "move", "copy", "incr", "café"]
        self.assertEqual([change.note for change in db.log("noted/")], notes)
        self.assertEqual([version.note for version in db.history("noted/b")], ["move", "copy"])
        for note in ["", "a\r\nIf-Match: *", "x" * 201]:
            self.assertRaises(vaultdb.NotApplied, db.put, "noted/a", "", note=note)

    def test_an_undo_brings_a_large_prefix_back_and_can_be_undone(self):
        db = client(NODE)
        db.put("team+a/kept", "")
        for batch in range(3):
            full = db.txn({"then": [{"set": {"key": f"team a/{batch}/{number}", "value": ""}} for number in range(100)]})["revision"]
        self.assertEqual(db.delete_prefix("team a/"), 300)
        db.put("team a/new", "")
        undone = db.undo("team a/", full)
        self.assertEqual((undone.restored, undone.deleted, len(list(db.items("team a/")))), (300, 1, 300))
        db.undo("team a/", undone.revision_before)
        self.assertEqual([item.key for item in db.items("team")], [b"team a/new", b"team+a/kept"])

    def test_an_undo_leaves_a_later_write_alone(self):
        db = client(NODE)
        first, send = db.put("raced", "1"), db._nodes.request
        db.put("raced", "2")

        def write_first(request):
            if request.method == "POST":
                client(NODE).put("raced", "3")
            return send(request)

        db._nodes.request = write_first
        self.assertRaises(vaultdb.NotApplied, db.undo, "raced", first)
        self.assertEqual(db.get("raced").value, b"3")

    def test_a_missing_prefix_or_a_wrong_year_changes_nothing(self):
        db = client(NODE)
        db.put("spared", "")
        self.assertRaises(vaultdb.NotApplied, db.delete_prefix, "")
        self.assertRaises(vaultdb.NotApplied, db.undo, "", 1)
        self.assertRaises(vaultdb.NotApplied, db.txn, {"then": [{"delete": {"prefix": b""}}]})
        self.assertRaises(TypeError, db.undo, None, 1)
        self.assertRaises(vaultdb.NotApplied, db.undo, "spared", "0027-01-01T00:00:00Z")
        self.assertIsNotNone(db.get("spared"))

    def test_all_keys_are_deleted_and_brought_back_by_calls_of_their_own(self) -> None:
        db = client(NODE)
        before = db.put("everything", "1")
        self.assertGreater(db.delete_all(), 0)
        self.assertEqual(list(db.items()), [])
        db.undo_all(before, skip_leased=True)
        self.assertIsNotNone(db.get("everything"))

    def test_a_key_with_a_lease_is_left_out_only_if_asked(self) -> None:
        db = client(NODE)
        before = db.put("mixed/plain", "1")
        db.put("mixed/session", "1", ttl=60)
        self.assertRaisesRegex(vaultdb.NotApplied, "skip_leased", db.undo, "mixed/", before)
        self.assertEqual(db.undo("mixed/", before, skip_leased=True).leased, 1)
        self.assertRaisesRegex(vaultdb.Error, "skip_leased", db.copy, "mixed/", "partial/", prefix=True)
        self.assertEqual(db.move("mixed/", "moved/", prefix=True, skip_leased=True), 1)
