"""Every method goes to etcd and to a node in its place, from every kind of caller, over gRPC and JSON. What etcd refuses stays refused."""

import contextlib
import http.client
import itertools
import json
import pathlib
import re

import grpc
import pytest
from endpoint import Endpoint
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc

import servers
from launcher import CLIENT, ETCD, HTTP, b64, host

ROOT = pathlib.Path(__file__).parents[2]
METHODS = {
    path.rpartition("/")[2]: (path, gateway)
    for path, gateway in re.findall(r'"(/[\w.]+/\w+)",\s*"([^"]*)"', (ROOT / "etcd/src/method.rs").read_text())
}
# etcd 3.5 lacks these methods, and so decides a related one.
LIKE = {"RangeStream": "Range", "Credentials": "UserList"}
RIGHTS = {"root": None, "ada": "READWRITE", "reader": "READ", "writer": "WRITE", "idle": None}
# Each has a certificate and a token. Those with `None` for the certificate use the URL without TLS.
CALLERS = [
    *((None, token) for token in ["", "forged", "deleted", *RIGHTS]),
    *((certificate, "") for certificate in ["", "stranger", "root", "ada", "peer"]),
    ("root", "idle"), ("root", "forged"),
]
PLAIN = HTTP
REFUSALS = re.compile("permission denied|user name is empty|invalid auth token|authentication failed|CommonName of client|no connection")
OWN, OTHER, NOBODY = {"key": b64("app/a")}, {"key": b64("other")}, "nobody"


def requests(store):
    """Administration names things that do not exist, so a caller who is let in changes nothing."""
    for keys in (OWN, OTHER, OWN | {"range_end": b64("app0")}, OWN | {"range_end": b64("b")}):
        yield from [("Range", keys), ("RangeStream", keys), ("Watch", {"create_request": keys}), ("Txn", {"compare": [keys]})]
        yield "Txn", {"failure": [{"request_txn": {"success": [{"request_range": keys}]}}]}
        for write in (keys, keys | {"prev_kv": True}):
            yield from [("DeleteRange", write), ("Txn", {"failure": [{"request_delete_range": write}]})]
            if "range_end" not in keys:
                yield from [("Put", write), ("Txn", {"failure": [{"request_put": write}]})]
    for owner, attached in itertools.product(("root", "ada"), (None, OWN, OTHER)):
        lease = {"ID": store.lease(owner, attached)}
        yield from [("LeaseKeepAlive", lease), ("LeaseTimeToLive", lease), ("LeaseTimeToLive", lease | {"keys": True})]
        put = OWN | {"lease": lease["ID"]}
        yield from [("LeaseLeases", {}), ("Txn", {"failure": [{"request_put": put}]}), ("Put", put), ("LeaseRevoke", lease)]
    for prefix in ("app/", "other/"):
        lease = store.lease("root", None)
        name = {"name": b64(f"{prefix}{lease}")}
        leader = {"leader": store.must("Campaign", name | {"lease": lease})["leader"]}
        yield from [("Campaign", name | {"lease": lease}), ("Lock", name | {"lease": lease}), ("Leader", name), ("Observe", name)]
        yield from [("Proclaim", leader), ("Resign", leader), ("Unlock", {"key": leader["leader"]["key"]})]
    yield from [("LeaseGrant", {"TTL": 600}), ("Compact", {"revision": 2**40}), ("MoveLeader", {"targetID": 77})]
    yield from (("Alarm", {"action": action, "memberID": 77}) for action in ("GET", "ACTIVATE", "DEACTIVATE"))
    taken = {"peerURLs": store.must("MemberList", {})["members"][0]["peerURLs"]}
    yield from [("MemberAdd", taken), ("MemberUpdate", taken | {"ID": 77}), ("MemberRemove", {"ID": 77}), ("MemberPromote", {"ID": 77})]
    for name in ("ada", "root"):
        yield from [("UserGet", {"name": name}), ("RoleGet", {"role": name})]
    yield from [("UserAdd", {"name": "ada", "options": {"no_password": True}}), ("RoleAdd", {"name": "ada"})]
    yield from [("UserDelete", {"name": NOBODY}), ("UserChangePassword", {"name": NOBODY, "password": "new"})]
    yield from [("UserGrantRole", {"user": "ada", "role": NOBODY}), ("UserRevokeRole", {"name": "ada", "role": NOBODY})]
    yield from [("RoleGrantPermission", {"name": NOBODY, "perm": OWN}), ("RoleRevokePermission", OWN | {"role": NOBODY})]
    yield from [("RoleDelete", {"role": NOBODY}), ("Authenticate", {"name": "idle", "password": "idle"})]
    of_nodes = ["MemberList", "Status", "Defragment", "Hash", "HashKV", "Snapshot", "Downgrade"]
    yield from ((name, {}) for name in [*of_nodes, "AuthStatus", "UserList", "RoleList", "Credentials", "AuthEnable", "AuthDisable"])


class Store:
    def __init__(self, site, number, binary):
        self.site, self.number, self.tokens, self.channels = site, number, {}, {}
        self.is_etcd = binary == ETCD
        urls = f"--listen-client-urls={site.url(number)},http://{host(number)}:{PLAIN}"
        site.start_all([number], site.cluster(number), urls, "--bcrypt-cost=4", "--unsafe-no-fsync", binary=binary)
        site.wait_until("the second URL", lambda: site.request(number, "/health", port=PLAIN)[0] == 200)
        protos, self.pool = ROOT / "etcd/proto", descriptor_pool.DescriptorPool()
        assert protoc.main(["protoc", f"-I{protos}", f"-o{site.home}/protos", *map(str, protos.iterdir())]) == 0
        for file in descriptor_pb2.FileDescriptorSet.FromString((site.home / "protos").read_bytes()).file:
            self.pool.Add(file)
        for name, rights in RIGHTS.items():
            self.must("UserAdd", {"name": name, "password": name})
            self.must("RoleAdd", {"name": name})
            self.must("UserGrantRole", {"user": name, "role": name})
            if rights:
                self.must("RoleGrantPermission", {"name": name, "perm": {"permType": rights, "key": b64("app/"), "range_end": b64("app0")}})

    def enable_auth(self):
        self.tokens = {}
        self.must("UserAdd", {"name": "deleted", "password": "deleted"})
        self.must("AuthEnable", {})
        self.tokens = {name: self.must("Authenticate", {"name": name, "password": name})["token"] for name in [*RIGHTS, "deleted"]}
        self.tokens["forged"] = "x" + self.tokens["root"]
        self.must("UserDelete", {"name": "deleted"})

    def lease(self, owner, attached):
        lease = self.must("LeaseGrant", {"TTL": 600}, owner)["ID"]
        if attached:
            self.must("Put", attached | {"lease": lease})
        return lease

    def must(self, name, body, user="root"):
        answer = self.over_grpc(name, body, None, self.tokens.get(user))
        assert answer.startswith("{"), (name, answer)
        return json.loads(answer)

    def channel(self, certificate):
        # Otherwise a channel would inherit the failed connection of an earlier test.
        options = [("grpc.use_local_subchannel_pool", 1)]
        if certificate is None:
            return grpc.insecure_channel(f"{host(self.number)}:{PLAIN}", options)
        files = ["ca.pem", *([f"{certificate}.key", f"{certificate}.pem"] if certificate else [])]
        credentials = grpc.ssl_channel_credentials(*((self.site.home / file).read_bytes() for file in files))
        return grpc.secure_channel(f"{host(self.number)}:{CLIENT}", credentials, options)

    def over_grpc(self, name, body, certificate, token):
        if certificate not in self.channels:
            self.channels[certificate] = self.channel(certificate)
        path, _ = METHODS[name]
        # VaultDB has no messages for `Downgrade`. Its request is empty here.
        method = self.pool.FindMethodByName(path[1:].replace("/", ".").replace("Downgrade", "Defragment"))
        request, response = map(message_factory.GetMessageClass, (method.input_type, method.output_type))
        send = self.channels[certificate].stream_stream(path, request.SerializeToString, response.FromString)
        answers = send(iter([json_format.ParseDict(body, request())]), servers.WAIT_SECONDS_MAX, [("token", token)] if token else [])
        try:
            return json_format.MessageToJson(next(answers))
        except StopIteration:
            # That is how etcd refuses `Observe`.
            return "permission denied"
        except grpc.RpcError as error:
            return "no connection" if error.code() == grpc.StatusCode.UNAVAILABLE and "etcd" not in error.details() else error.details()
        finally:
            answers.cancel()

    def over_json(self, name, body, certificate, token):
        port, tls = (PLAIN, None) if certificate is None else (CLIENT, self.site.tls(certificate))
        try:
            with contextlib.closing(Endpoint(host(self.number), port, servers.WAIT_SECONDS_MAX, tls).connect()) as connection:
                connection.request("POST", f"/v3/{METHODS[name][1]}", json.dumps(body), {"Authorization": token} if token else {})
                return connection.getresponse().readline().decode() or "permission denied"
        except (OSError, http.client.HTTPException):
            return "no connection"

    def allowed(self, wire, renamed):
        """Maps each request that was not refused to its answer."""
        answers = {}
        self.enable_auth()
        for certificate, user in CALLERS:
            # At each start, etcd's gateway picks one of the client URLs at random. On the one with TLS it shows the peer certificate.
            may_be_peer = certificate == "peer" or (self.is_etcd and wire == "json" and not user)
            for number, (name, body) in enumerate(requests(self)):
                if wire == "grpc" or METHODS[name][1]:
                    answer = getattr(self, f"over_{wire}")(renamed.get(name, name), body, certificate, self.tokens.get(user))
                    # The peer certificate names no user. Others get this error only for a user that their request names.
                    if not REFUSALS.search(answer) and not (may_be_peer and "user name not found" in answer):
                        answers[certificate, user, name, number] = body, answer[:200]
                        if name == "AuthDisable":
                            assert "header" in answer, (certificate, user, answer)
                            self.enable_auth()
        return answers


@pytest.mark.parametrize("wire", ["grpc", "json"])
def test_nothing_is_allowed_that_etcd_refuses(site, wire):
    site.use_tls()
    etcd, ours = Store(site, 0, ETCD), Store(site, 1, "")
    by_etcd, by_us = etcd.allowed(wire, LIKE), ours.allowed(wire, {})
    if wire == "json":
        # This is a difference in docs/etcd/compatibility.md: a certificate may do over JSON what it may over gRPC.
        etcd.must("AuthDisable", {})
        by_etcd |= {request: answer for request, answer in etcd.allowed("grpc", LIKE).items() if request[0]}
    # Some releases of etcd keep `Status` for root. That is another exception: whoever may list the members may ask for it.
    list_members = {request[:2] for request in by_etcd if request[2] == "MemberList"}
    by_etcd |= {request: answer for request, answer in by_us.items() if request[2] == "Status" and request[:2] in list_members}
    assert {request: answer for request, answer in by_us.items() if request not in by_etcd} == {}
    expected = {name for name, (_, gateway) in METHODS.items() if wire == "grpc" or gateway}
    assert {name for _, user, name, _ in by_us if user == "root"} == expected
    assert {"Put", "LeaseRevoke", "Lock"} <= {name for _, user, name, _ in by_us if user == "ada"}
    assert {"MemberList", "Status", "Alarm"} <= {name for certificate, _, name, _ in by_us if certificate == "peer"}
    assert not any(name == "Put" for _, user, name, _ in by_etcd if user == "reader")
