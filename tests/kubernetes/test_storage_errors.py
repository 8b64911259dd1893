"""The check of an API server's log tells a wrong answer of the store from an outage."""

import pytest

import storage_errors

COMPACTOR = "E0110 09:29:30.131928   13297 compact.go:207] etcd: endpoint ([https://198.51.100.1:19000]) compact failed: "


@pytest.mark.parametrize(("error", "is_expected"), [
    ("etcdserver: request timed out", True),
    ("etcdserver: no leader", True),
    ("etcdserver: mvcc: required revision has been compacted", False),
    ("etcdserver: mvcc: required revision is a future revision", False),
])
def test_the_compactor_may_meet_an_outage_but_no_wrong_revision(error, is_expected):
    assert (storage_errors.cause(COMPACTOR + error) in storage_errors.on_etcd()) == is_expected
