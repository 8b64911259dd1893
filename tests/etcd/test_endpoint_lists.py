"""gRPC's C core names all its endpoints in the `:authority` of each request."""

import grpc
from aetcd import rpc

import servers


def test_a_client_with_several_endpoints_is_served():
    with servers.vaultdb() as node:
        endpoint = node.etcd_endpoint(0).replace("localhost", "127.0.0.1")
        with grpc.insecure_channel(f"ipv4:{endpoint},{endpoint}", [("grpc.enable_http_proxy", 0)]) as channel:
            put = rpc.KVStub(channel).Put
            # Each request has a header of its own, so the name leaves the table of HPACK and is sent again.
            answers = [put(rpc.PutRequest(key=b"a"), timeout=30 + n, metadata=[("number", f"{n:099}")]) for n in range(200)]
    assert [answer.header.revision for answer in answers] == list(range(2, 202))
