"""JWTs that PyJWT has signed: in etcd mode they count as they do for etcd, and in a native cluster by RFC 8725."""

import base64
import contextlib
import hmac
import json
import pathlib
import ssl
import time

import clusters
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from endpoint import Endpoint

import servers
from launcher import ETCD, HTTP, PEER, b64, host

ISSUER = "https://issuer.example"
USER = "system:serviceaccount:shop:web"
OWN = {"key": b64("app/a")}


def new_key(algorithm):
    if algorithm.startswith("ES"):
        return ec.generate_private_key({"ES256": ec.SECP256R1, "ES384": ec.SECP384R1}[algorithm]())
    return ed25519.Ed25519PrivateKey.generate() if algorithm == "EdDSA" else rsa.generate_private_key(65537, 2048)


def public_pem(key, form=PublicFormat.SubjectPublicKeyInfo):
    return key.public_key().public_bytes(Encoding.PEM, form)


def private_pem(key):
    return key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())


def jwk(key, algorithm, **more):
    return jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True) | more


def sign(key, algorithm, claims, headers=None):
    """A claim that is None is left out."""
    claims = {name: value for name, value in ({"exp": time.time() + 3_600} | claims).items() if value is not None}
    return jwt.api_jws.encode(json.dumps(claims).encode(), key, algorithm, headers)


def signed_with_public_key(key, token):
    """A verifier that lets the token choose the algorithm would take the public key for the secret of HMAC."""
    message = base64.urlsafe_b64encode(b'{"alg":"HS256"}') + b"." + token.split(".")[1].encode()
    return (message + b"." + base64.urlsafe_b64encode(hmac.digest(public_pem(key), message, "sha256")).rstrip(b"=")).decode()


@pytest.mark.parametrize("algorithm, option", [
    ("RS256", "pub-key"), ("RS512", "priv-key"), ("PS384", "pub-key"), ("ES256", "priv-key"), ("ES384", "pub-key"), ("HS256", "priv-key"),
])
def test_the_same_tokens_get_in_before_and_after_a_takeover(site, algorithm, option):
    if algorithm == "HS256":
        key, stranger = (letter * 32 + b"\n" for letter in (b"a", b"b"))
        (site.home / "key").write_bytes(key)
    else:
        key, stranger = new_key(algorithm), new_key(algorithm)
        (site.home / "key").write_bytes(public_pem(key) if option == "pub-key" else private_pem(key))
    flag = f"--auth-token=jwt,sign-method={algorithm},{option}=key"
    site.start_all([0], site.cluster(0), flag, binary=ETCD)
    # These changes leave nothing but a higher revision.
    for line in ["role add gone", "role delete gone"] * 2:
        site.ctl(0, line)
    site.enable_auth()
    outdated_root = sign(key, algorithm, {"username": "root", "revision": 1})
    revision = int(site.call(0, "auth/status", outdated_root)["authRevision"])
    claims = {"username": "ada", "revision": revision}
    good = [sign(key, algorithm, claims | more) for more in ({}, {"exp": None}, {"aud": "any"})]
    flaws = [{"exp": 1}, {"exp": "soon"}, {"nbf": time.time() + 3_000}, {"username": "eve"}]
    flaws += [{"revision": other} for other in (revision - 1, revision + 1, None)]
    bad = [*(sign(key, algorithm, claims | flaw) for flaw in flaws), sign(stranger, algorithm, claims), sign(None, "none", claims)]

    def check():
        gets_in = [site.request(0, "/v3/kv/range", OWN, Authorization=token)[0] == 200 for token in good + bad]
        assert gets_in == [True] * len(good) + [False] * len(bad)
        assert "revision of auth store is old" in site.request(0, "/v3/kv/range", OWN, Authorization=outdated_root)[1]
        assert "permission denied" in site.request(0, "/v3/kv/range", {"key": b64("other")}, Authorization=good[0])[1]
        assert int(site.call(0, "auth/status", outdated_root)["authRevision"]) == revision
        assert (site.request(0, "/v3/auth/authenticate", {"name": "ada", "password": "horse"})[0] == 200) == (option == "priv-key")

    check()
    (site.home / "token").write_text(outdated_root)
    assert site.rehearse(0, flag, "--etcd-token-file=token").returncode == 0
    site.stop(0)
    site.start_all([0], flag)
    check()
    site.call(0, "auth/role/add", outdated_root, name="new")
    renewed = sign(key, algorithm, claims | {"revision": revision + 1})
    assert [site.request(0, "/v3/kv/put", OWN, Authorization=token)[0] for token in (good[0], renewed)] == [400, 200]


def test_auth_enable_outdates_no_token(site):
    (site.home / "key").write_text("s" * 32)
    site.start_all([0], "--auth-token=jwt,sign-method=HS256,priv-key=key")
    site.ctl(0, "user add root --no-password")
    site.ctl(0, "user grant-role root root")
    token = sign("s" * 32, "HS256", {"username": "root", "revision": int(site.call(0, "auth/status")["authRevision"])})
    site.ctl(0, "auth enable")
    assert site.request(0, "/v3/kv/put", OWN, Authorization=token)[0] == 200


class Native:
    """A secure node that trusts one RSA key at first. USER may read app/."""

    def __init__(self, cluster, key, file):
        self.cluster, self.key, self.file = cluster, key, file
        tls = ssl.create_default_context(cafile=cluster.authority())
        ports = (cluster.client_port, cluster.client_port + clusters.ETCD_API_SHIFT)
        self.http, self.etcd = (Endpoint("127.0.0.1", port, servers.WAIT_SECONDS_MAX, tls) for port in ports)
        for line in ["put app/a 1", "role add app", "role grant app read --prefix app/", f"user add {USER} --no-password"]:
            cluster.as_admin(*line.split())
        cluster.as_admin("user", "grant", USER, "app")

    def token(self, key=None, algorithm="RS256", headers=None, **claims):
        return sign(key or self.key, algorithm, {"iss": ISSUER, "aud": ["other", "vaultdb"], "sub": USER} | claims, headers)

    def status(self, token, key="app/a"):
        """Both ports must give the same."""
        headers = {"Authorization": f"Bearer {token}"}
        status = self.http.request("GET", f"/v1/kv/{key}", headers=headers)[0]
        assert self.etcd.request("POST", "/v3/kv/range", json.dumps({"key": b64(key)}), headers)[0] == status
        return status

    def log(self):
        return pathlib.Path(self.cluster.log(0)).read_text()

    def wait_for_line(self, text):
        clusters.wait_until(text, servers.WAIT_SECONDS_MAX, lambda: text in self.log())

    def trust(self, content, new_token):
        """Replaces the file, and waits until a token of its keys counts."""
        self.file.with_suffix(".new").write_bytes(content if isinstance(content, bytes) else json.dumps({"keys": content}).encode())
        self.file.with_suffix(".new").replace(self.file)
        headers = {"Authorization": f"Bearer {new_token}"}
        clusters.wait_until("new keys", servers.WAIT_SECONDS_MAX, lambda: self.http.request("GET", "/v1/kv/app/a", None, headers)[0] == 200)


@pytest.fixture
def native(tmp_path):
    key = new_key("RS256")
    (tmp_path / "keys").write_bytes(public_pem(key))
    settings = {"VAULTDB_JWT_KEYS": str(tmp_path / "keys"), "VAULTDB_JWT_ISSUER": ISSUER, "VAULTDB_JWT_AUDIENCE": "vaultdb"}
    with servers.start(servers.Secure, servers.VAULTDB, 1, settings) as cluster:
        yield Native(cluster, key, tmp_path / "keys")


def test_a_token_has_the_rights_of_its_user_for_as_long_as_that_exists(native):
    token = native.token()
    assert [native.status(token), native.status(token, "other")] == [200, 403]
    assert native.status(native.token(aud="vaultdb", nbf=time.time() + 30)) == 200
    largest = max((each for size in range(5_680, 5_740) if len(each := native.token(pad="x" * size)) <= 8_192), key=len)
    assert len(largest) >= 8_191 and native.status(largest) == 200
    etcdctl = [servers.ETCDCTL, f"--endpoints=https://{native.cluster.etcd_endpoint(0)}", f"--cacert={native.cluster.authority()}"]
    assert servers.output(*etcdctl, f"--user={USER}", f"--password={largest}", "get", "app/a") == "app/a\n1\n"
    assert servers.run(*etcdctl, "--user=root", f"--password={token}", "get", "app/a").returncode != 0
    native.cluster.as_admin("user", "remove", USER, "--yes")
    assert native.status(token) == 401


def test_a_flawed_token_gets_401_and_its_reason_is_logged(native):
    stranger = new_key("RS256")
    native.cluster.as_admin("token", "create", "reports", "--read", "")
    for reason, tokens in {
        "its issuer": [native.token(iss=name) for name in (None, ISSUER + "/", [ISSUER])],
        "its audience": [native.token(aud=name) for name in (None, [], "vaultdb2", ["other"])],
        "claim exp is missing": [native.token(exp=None), native.token(exp="9999999999")],
        "it has expired": [native.token(exp=time.time() - 1), native.token(exp=-1)],
        "not valid yet": [native.token(nbf=time.time() + 3_000)],
        "claim sub is missing": [native.token(sub=None), native.token(sub=[USER])],
        "who is not a user": [native.token(sub=name) for name in ("", "root", "reports")],
        "more than 8192 bytes": [native.token(pad="x" * 6_000)],
        "no known key": [
            native.token(stranger, headers={"jwk": jwk(stranger, "RS256")}), native.token(algorithm="PS256"),
            signed_with_public_key(native.key, native.token()), native.token().rpartition(".")[0] + ".",
        ],
        "malformed": [sign(None, "none", {"sub": USER}), native.token(headers={"crit": ["new"], "new": 1})],
    }.items():
        assert {native.status(token) for token in tokens} == {401}, reason
        native.wait_for_line(reason)
    assert "eyJ" not in native.log()


def test_the_keys_follow_their_file(native):
    first = native.token()
    native.file.write_text('{"keys": [')
    native.wait_for_line("keeping the previous keys")
    native.file.write_bytes(public_pem(rsa.generate_private_key(65537, 1024)))
    native.wait_for_line("2048 to 8192 bits")
    assert native.status(first) == 200

    keys = {algorithm: new_key(algorithm) for algorithm in ("ES256", "ES384", "EdDSA", "PS256", "PS512", "RS384")}
    tokens = [native.token(key, algorithm, {"kid": algorithm}) for algorithm, key in keys.items()]
    unusable = [{"kty": "new"}, {"kty": "oct", "k": b64("s" * 33)}, jwk(native.key, "RS256", use="enc")]
    native.trust(unusable + [jwk(key, algorithm, kid=algorithm, alg=algorithm) for algorithm, key in keys.items()], tokens[0])
    assert {native.status(token) for token in tokens} == {200}
    others = [first, native.token("s" * 33, "HS256"), native.token(keys["PS256"]), native.token(keys["ES256"], "ES256", {"kid": "other"})]
    assert {native.status(token) for token in others} == {401}

    native.trust(b"".join(map(public_pem, keys.values())) + public_pem(native.key, PublicFormat.PKCS1), first)
    assert [native.status(token) for token in tokens] == [200] * 3 + [401] * 3


@pytest.mark.mostly_waits
def test_an_expired_token_ends_its_streams(native):
    expiry = time.time() + 15
    headers = {"Authorization": f"Bearer {native.token(exp=expiry)}"}
    with contextlib.closing(native.http.connect()) as http, contextlib.closing(native.etcd.connect()) as etcd:
        http.request("GET", "/v1/watch?prefix=app/", headers=headers)
        etcd.request("POST", "/v3/watch", json.dumps({"create_request": OWN}), headers)
        for stream in [http.getresponse(), etcd.getresponse()]:
            assert stream.status == 200
            while stream.readline():
                assert time.time() < expiry + servers.WAIT_SECONDS_MAX
            assert time.time() >= expiry
    native.wait_for_line("it has expired")


def test_unusable_settings_stop_the_start(tmp_path):
    (tmp_path / "secret").write_bytes(base64.b64encode(hmac.digest(b"", b"", "sha256")))
    (tmp_path / "private").write_bytes(private_pem(new_key("ES256")))
    (tmp_path / "small").write_bytes(public_pem(rsa.generate_private_key(65537, 1024)))
    claims = "--jwt-issuer=i --jwt-audience=a"
    for flags, reason in {
        "--jwt-keys=small": "must be set together",
        f"--jwt-keys=small {claims}": "needs a secure cluster",
        f"--jwt-keys=small {claims} --cluster-secret-file=secret": "2048 to 8192 bits",
        f"--jwt-keys=private {claims} --cluster-secret-file=secret": "neither a public key",
    }.items():
        ports = ["-haddr", f"{host(0)}:{HTTP}", "-raddr", f"{host(0)}:{PEER}"]
        done = servers.run(servers.VAULTDB, "-id", "n", *ports, *flags.split(), "./data", cwd=tmp_path)
        assert done.returncode == 2 and reason in done.stderr
