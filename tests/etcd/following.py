"""Makes VaultDB follow a source, and compares the two."""

import contextlib
import json

import checks
import clusters
import grpc
from aetcd import rpc

import servers
from session import anonymous

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def urls(cluster):
    return ",".join(servers.url(cluster, node) for node in range(cluster.size))


def follow(standby, *arguments, code=0, **options):
    """What `vaultdb follow` prints."""
    endpoints = ",".join(map(standby.endpoint, range(standby.size)))
    done = servers.run(servers.VAULTDB, "follow", *arguments, "--endpoints", endpoints, **options)
    assert done.returncode == code, f"{done.stdout}{done.stderr}{standby.log_tails()}"
    return done.stdout + done.stderr


def wait_for(standby, what, condition, node=0):
    """Returns the first status of following that meets the condition."""
    seen = None

    def check():
        nonlocal seen
        seen = clusters.ask(standby.url(node, "/v1/follow"))
        return seen if seen and condition(seen) else None

    try:
        return checks.wait_until(what, servers.WAIT_SECONDS_MAX, check)
    except checks.Failed as error:
        raise AssertionError(f"{error}\n{json.dumps(seen)}\n{standby.log_tails()}") from None


def wait_for_revision(standby, revision, node=0):
    wait_for(standby, f"revision {revision}", lambda status: status["phase"] == "following" and status["revision"] >= revision, node)


def restart(cluster, node=0):
    cluster.restart(node)
    cluster.wait_leader()


def call(cluster, name, request, node=0):
    with servers.connect(cluster, node) as channel:
        stub = rpc.LeaseStub(channel) if name.startswith("Lease") else rpc.KVStub(channel)
        return getattr(stub, name)(request, timeout=servers.WAIT_SECONDS_MAX)


def patiently(action, *arguments):
    """Repeats it while the cluster is unavailable, which it may be for a moment after a restart."""
    last = None

    def attempt():
        nonlocal last
        try:
            return action(*arguments)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            last = error.details()
            return None

    try:
        return checks.wait_until(action.__name__, servers.WAIT_SECONDS_MAX, attempt)
    except checks.Failed as error:
        raise AssertionError(f"{error}: {last}") from None


def put(cluster, key, value=b"", **fields):
    return call(cluster, "Put", rpc.PutRequest(key=key, value=value, **fields)).header.revision


def read(cluster, node=0, **fields):
    return anonymous(patiently(call, cluster, "Range", rpc.RangeRequest(**EVERYTHING | fields), node))


def assert_equal(source, standby):
    """Linearizable reads need no wait."""
    expected = read(source)
    for node in range(standby.size):
        assert read(standby, node) == expected


def watch(cluster, first, node=0):
    """Yields all events from the revision `first` on, a list at a time. Ends if that revision is compacted."""
    create = rpc.WatchRequest(create_request=EVERYTHING | {"start_revision": first, "prev_kv": True})
    with servers.connect(cluster, node) as channel:
        for message in rpc.WatchStub(channel).Watch(iter([create]), timeout=servers.WAIT_SECONDS_MAX):
            if message.canceled:
                assert message.compact_revision, message
                return
            if message.events:
                yield list(message.events)


def events(cluster, first, last, node=0):
    """The revision `last` must be the newest one. Empty if `first` is compacted."""
    found = []
    with contextlib.closing(watch(cluster, first, node)) as batches:
        for batch in batches:
            found += batch
            if batch[-1].kv.mod_revision >= last:
                break
    return found
