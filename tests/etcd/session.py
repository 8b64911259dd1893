"""A gRPC connection to one server. The messages are those of aetcd, generated from etcd's definitions and not from ours."""

import collections
import queue

import grpc
from aetcd import rpc

import servers
import unary

REQUESTS = {
    "Range": rpc.RangeRequest, "Put": rpc.PutRequest, "DeleteRange": rpc.DeleteRangeRequest, "Txn": rpc.TxnRequest,
    "Compact": rpc.CompactionRequest, "Watch": rpc.WatchCreateRequest, "LeaseGrant": rpc.LeaseGrantRequest,
    "LeaseRevoke": rpc.LeaseRevokeRequest, "LeaseKeepAlive": rpc.LeaseKeepAliveRequest,
    "LeaseTimeToLive": rpc.LeaseTimeToLiveRequest, "LeaseLeases": rpc.LeaseLeasesRequest,
}
CASE_SECONDS_MAX = 600
Error = collections.namedtuple("Error", "code text")


def anonymous(answer):
    """Of the fields that identify a server, keeps only whether they are set."""
    for name in ("cluster_id", "member_id", "raft_term"):
        if getattr(answer.header, name):
            setattr(answer.header, name, 1)
    return answer


def comparable(answer):
    """Without the age of a lease, and with an order where etcd defines none."""
    if isinstance(answer, rpc.LeaseTimeToLiveResponse):
        answer.keys.sort()
        if answer.TTL > 0 and 0 <= answer.grantedTTL - answer.TTL < CASE_SECONDS_MAX:
            answer.TTL = answer.grantedTTL
    if isinstance(answer, rpc.LeaseLeasesResponse):
        answer.leases.sort(key=lambda lease: lease.ID)
    return anonymous(answer)


class Session:
    def __init__(self, cluster):
        self.channel = servers.connect(cluster)
        self.connection = unary.Connection(cluster.etcd_endpoint(0), servers.WAIT_SECONDS_MAX)
        self.stream = None

    def call(self, name, request):
        try:
            if name == "Watch":
                self.stream = self.stream or WatchStream(self.channel)
                return anonymous(self.stream.create(request))
            service = "Lease" if name.startswith("Lease") else "KV"
            code, text, answer = self.connection.call(f"/etcdserverpb.{service}/{name}", request.SerializeToString())
        except (grpc.RpcError, OSError) as error:
            return Error(None, f"{self.connection.endpoint}: {error}")
        kind = getattr(rpc, request.DESCRIPTOR.name.replace("Request", "Response"))
        return Error(code, text) if code else comparable(kind.FromString(answer))

    def end_stream(self):
        if self.stream:
            self.stream.close()
        self.stream = None

    def close(self):
        self.end_stream()
        self.channel.close()
        self.connection.close()


class WatchStream:
    """Joins the messages of each watch into one, because their number depends on timing."""

    def __init__(self, channel):
        self.requests = queue.SimpleQueue()
        self.messages = rpc.WatchStub(channel).Watch(iter(self.requests.get, None), timeout=servers.WAIT_SECONDS_MAX)
        self.received = collections.defaultdict(rpc.WatchResponse)

    def receive(self):
        message = next(self.messages)
        if not message.created:
            joined = self.received[message.watch_id]
            joined.MergeFrom(message)
            joined.ClearField("header")
        return message

    def create(self, request):
        self.requests.put(rpc.WatchRequest(create_request=request))
        return next(message for message in iter(self.receive, None) if message.created)

    def finish(self, watch_id, revision):
        """Waits for an event of `revision`, unless that is 0, and cancels the watch. Returns all that it has received."""
        joined = self.received[watch_id]
        try:
            while not joined.canceled and (joined.events[-1].kv.mod_revision if joined.events else 0) < revision:
                self.receive()
            if not joined.canceled:
                self.requests.put(rpc.WatchRequest(cancel_request={"watch_id": watch_id}))
            while not joined.canceled:
                self.receive()
        except grpc.RpcError as error:
            return Error(error.code().name, f"{error.details()}, after:\n{joined}")
        return joined

    def close(self):
        self.requests.put(None)
        self.messages.cancel()
