"""JWTs that PyJWT has signed: in etcd mode they count as they do for etcd, and in a native cluster by RFC 8725."""

import base64
import contextlib
import hmac
import json
import pathlib
import signal
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import checks
import clusters
import jwt
import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from endpoint import Endpoint

import servers
from launcher import ETCD, HTTP, PEER, Launcher, b64, host

ISSUER = "https://issuer.example"
USER = "system:serviceaccount:shop:web"
OWN = {"key": b64("app/a")}
TOKEN_BYTES_MAX = 16_384
PYTHON_CLIENT = pathlib.Path(__file__).parents[2] / "clients/python"


def new_key(algorithm):
    if algorithm.startswith("ES"):
        return ec.generate_private_key({"ES256": ec.SECP256R1, "ES384": ec.SECP384R1, "ES512": ec.SECP521R1}[algorithm]())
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


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def sign_text(header: bytes, claims: bytes, signature_of: Callable[[bytes], bytes]) -> str:
    """Makes the tokens that PyJWT refuses to write."""
    message = f"{encode(header)}.{encode(claims)}"
    return f"{message}.{encode(signature_of(message.encode()))}"


def sign_with_size(key: Any, algorithm: str, claims: dict[str, Any], size: int) -> str:
    """The header gets a filler, too, because no text in base64 has a length of 4n + 1."""
    def filled(claim_bytes: int, header_bytes: int) -> str:
        return sign(key, algorithm, claims | {"exp": 9_000_000_000, "x": "x" * claim_bytes}, {"x": "x" * header_bytes})

    estimate = (size - len(filled(0, 0))) * 3 // 4
    tokens = (filled(estimate + change, header_bytes) for header_bytes in range(3) for change in range(-3, 3))
    return next(token for token in tokens if len(token) == size)


def signed_with_public_key(key, token):
    """A verifier that lets the token choose the algorithm would take the public key for the secret of HMAC."""
    message = base64.urlsafe_b64encode(b'{"alg":"HS256"}') + b"." + token.split(".")[1].encode()
    return (message + b"." + base64.urlsafe_b64encode(hmac.digest(public_pem(key), message, "sha256")).rstrip(b"=")).decode()


@pytest.mark.parametrize("algorithm, option", [
    ("RS256", "pub-key"), ("RS512", "priv-key"), ("PS384", "pub-key"), ("ES256", "priv-key"), ("ES384", "pub-key"), ("HS256", "priv-key"),
    ("ES512", "priv-key"),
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


def test_an_unusual_token_counts_as_in_etcd_or_the_rehearsal_names_the_difference(site: Launcher) -> None:
    key = new_key("PS256")
    (site.home / "key").write_bytes(public_pem(key))
    flag = "--auth-token=jwt,sign-method=PS256,pub-key=key"
    site.start_all([0], site.cluster(0), flag, binary=ETCD)
    site.ctl(0, "user add root --no-password")
    site.ctl(0, "user grant-role root root")
    site.ctl(0, "auth enable")
    revision = int(site.call(0, "auth/status", sign(key, "PS256", {"username": "root", "revision": 1}))["authRevision"])

    def token(claims: bytes = b"", header: bytes = b'{"alg":"PS256"}', salt: Any = padding.PSS.DIGEST_LENGTH) -> str:
        scheme = padding.PSS(padding.MGF1(hashes.SHA256()), salt)
        all_claims = b'{"username":"root","revision":%d%s}' % (revision, claims)
        return sign_text(header, all_claims, lambda message: key.sign(message, scheme, hashes.SHA256()))

    def sized(size: int) -> str:
        return sign_with_size(key, "PS256", {"username": "root", "revision": revision}, size)

    usual = token()
    good = {
        "longest salt": token(salt=padding.PSS.MAX_LENGTH), "no salt": token(salt=0),
        "types in the header": token(header=b'{"alg":"PS256","kid":1,"typ":[],"jwk":"x"}'),
        "extension": token(header=b'{"alg":"PS256","crit":["new"],"b64":false}'),
        "space before the header": token(header=b' {"alg":"PS256"}'), "line before the header": token(header=b'\n{"alg":"PS256"}'),
        "repeated fields": token(b',"exp":1,"exp":9e9', b'{"alg":"none","alg":"PS256"}'),
        "types of other claims": token(b',"aud":1,"sub":[],"iss":{},"iat":1'),
        "unused bits": usual[:-1] + chr(ord(usual[-1]) + 1), "largest": sized(TOKEN_BYTES_MAX),
    }
    bad = {
        "padding": usual + "==", "fourth part": usual + ".", "algorithm in an object": token(header=b'{"alg":{"PS256":null}}'),
        "other algorithm": sign(key, "RS256", {"username": "root", "revision": revision}), "null": token(b',"exp":null'),
        "infinite": token(b',"x":1e999'),
    }
    different = {
        "16 KiB": sized(TOKEN_BYTES_MAX + 1), "`exp` is 0": token(b',"exp":0'), "not valid Unicode": token(b',"name":"Zo\xeb"'),
        "128 levels": token(b',"x":' + b"[" * 127 + b"]" * 127),
    }

    def admitted() -> set[str]:
        tokens = good | bad | different
        return {name for name, text in tokens.items() if site.request(0, "/v3/kv/range", OWN, Authorization=text)[0] == 200}

    assert admitted() == good.keys() | different.keys()
    (site.home / "token").write_text(good["largest"])
    report = site.rehearse(0, flag, "--etcd-token-file=token")
    assert report.returncode == 0 and all(name in report.stdout for name in different), report.stdout
    site.stop(0)
    site.start_all([0], flag)
    assert admitted() == good.keys()
    # The issuer's clock may be ahead. etcd 3.6 accepts such a token, too.
    assert site.request(0, "/v3/kv/range", OWN, Authorization=token(b',"iat":9e9'))[0] == 200


def test_a_member_in_etcd_mode_starts_without_its_key_and_names_the_file(site: Launcher) -> None:
    (site.home / "key").write_text("s" * 32)
    flag = "--auth-token=jwt,sign-method=HS256,priv-key=key"
    site.start_all([0], flag)
    site.stop(0)
    (site.home / "key").write_text("")
    site.variables["VAULTDB_HADDR"] = f"{host(0)}:{HTTP}"
    site.start_all([0], flag)
    site.wait_until("the health names the file", lambda: "key: it is empty" in site.request(0, "/status", port=HTTP)[1])
    assert [site.request(0, path)[0] for path in ("/health", "/readyz")] == [200, 200]


def test_a_name_of_an_algorithm_that_etcd_does_not_know_is_refused_in_etcd_mode(site: Launcher) -> None:
    key = new_key("EdDSA")
    (site.home / "key").write_bytes(public_pem(key))
    site.start_all([0], "--auth-token=jwt,sign-method=EdDSA,pub-key=key")
    for line in ("user add root --no-password", "user grant-role root root", "auth enable"):
        site.ctl(0, line)
    tokens = [sign_text(b'{"alg":"%s"}' % name, b'{"username":"root","revision":3}', key.sign) for name in (b"EdDSA", b"Ed25519")]
    assert [site.request(0, "/v3/kv/range", OWN, Authorization=token)[0] for token in tokens] == [200, 401]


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
        return self.cluster.log(0).read_text()

    def wait_for_health(self, is_expected: Callable[[str], bool]) -> None:
        """`is_expected` gets the health as JSON."""
        def matches() -> bool:
            status = self.cluster.status(0)
            return bool(status) and is_expected(json.dumps(status["health"]))

        checks.wait_until("the health changes", servers.WAIT_SECONDS_MAX, matches)

    def wait_for_line(self, text):
        checks.wait_until(text, servers.WAIT_SECONDS_MAX, lambda: text in self.log())

    def trust(self, content, new_token):
        """Replaces the file, and waits until a token of its keys counts."""
        self.file.with_suffix(".new").write_bytes(content if isinstance(content, bytes) else json.dumps({"keys": content}).encode())
        self.file.with_suffix(".new").replace(self.file)
        headers = {"Authorization": f"Bearer {new_token}"}
        checks.wait_until("new keys", servers.WAIT_SECONDS_MAX, lambda: self.http.request("GET", "/v1/kv/app/a", None, headers)[0] == 200)


@pytest.fixture
def native(tmp_path):
    key = new_key("RS256")
    (tmp_path / "keys").write_bytes(public_pem(key))
    settings = {"VAULTDB_JWT_KEYS": str(tmp_path / "keys"), "VAULTDB_JWT_ISSUER": ISSUER, "VAULTDB_JWT_AUDIENCE": "vaultdb"}
    with servers.start(servers.Secure, servers.VAULTDB, 1, settings) as cluster:
        yield Native(cluster, key, tmp_path / "keys")


@pytest.fixture
def two_issuers(tmp_path: pathlib.Path) -> Iterator[tuple[Native, Any]]:
    """The issuer east, whose key comes second, shares one of its names with the main issuer."""
    main, east = new_key("RS256"), new_key("RS256")
    (tmp_path / "main").write_bytes(public_pem(main))
    (tmp_path / "east").write_bytes(public_pem(east))
    settings = {
        "VAULTDB_JWT_KEYS": str(tmp_path / "main"), "VAULTDB_JWT_ISSUER": f"{ISSUER}\nCN=old,O=shop", "VAULTDB_JWT_AUDIENCE": "vaultdb",
        "VAULTDB_JWT_OTHER_ISSUERS": f"label=east,keys={tmp_path}/east,issuer={ISSUER},issuer=east,audience=store,user_claim=email",
    }
    with servers.start(servers.Secure, servers.VAULTDB, 1, settings) as cluster:
        native = Native(cluster, main, tmp_path / "main")
        cluster.as_admin("user", "add", f"east#{USER}", "--no-password")
        yield native, east


def test_an_issuer_has_its_own_keys_and_users(two_issuers: tuple[Native, Any]) -> None:
    native, east = two_issuers
    of_east = {"aud": "store", "email": USER}
    assert [native.status(native.token(iss=name)) for name in (ISSUER, "CN=old,O=shop", "CN=old")] == [200, 200, 401]
    # The user of east signs in, but lacks the role of the main issuer's user with the same subject.
    assert [native.status(native.token(east, iss=name, **of_east)) for name in (ISSUER, "east")] == [403, 403]
    native.cluster.as_admin("user", "add", "removed#ada", "--no-password")
    crossed = [
        native.token(east), native.token(east, iss="CN=old,O=shop", **of_east), native.token(iss="east", **of_east),
        native.token(**of_east), native.token(sub=f"east#{USER}"), native.token(sub="removed#ada"),
    ]
    assert [native.status(token) for token in crossed] == [401] * len(crossed)
    native.wait_for_line("a name with # belongs to an issuer of jwt_other_issuers")


def test_no_key_file_decides_which_issuer_a_token_has(two_issuers: tuple[Native, Any]) -> None:
    native, east = two_issuers
    of_east = native.token(east, aud="store", email=USER)
    of_both = native.token(east, aud=["store", "vaultdb"], email=USER)
    native.trust(public_pem(native.key) + public_pem(east), native.token(east))
    assert [native.status(of_east), native.status(of_both)] == [403, 401]
    native.wait_for_line(f"two issuers, whose keys are in {native.file} and {native.file.with_name('east')}")
    native.file.with_name("east").write_text('{"keys": []}')
    native.wait_for_line("east: the new keys for JWTs are in use")
    headers = {"Authorization": f"Bearer {of_east}"}
    checks.wait_until("a refusal", servers.WAIT_SECONDS_MAX, lambda: native.http.request("GET", "/status", None, headers)[0] == 401)
    assert native.status(of_both) == 401
    native.wait_for_line("east has no keys")


def test_an_unverified_email_names_nobody(two_issuers: tuple[Native, Any]) -> None:
    native, east = two_issuers
    tokens = [native.token(east, aud="store", email=USER, email_verified=mark) for mark in (None, True, "true", False, "false", 0)]
    assert [native.status(token) for token in tokens] == [403, 403, 403, 401, 401, 401]
    # The main issuer names its users by another claim.
    assert native.status(native.token(email_verified=False)) == 200


def test_keys_and_tokens_may_call_their_algorithm_ed25519(native: Native) -> None:
    key = new_key("EdDSA")
    claims = json.dumps({"iss": ISSUER, "aud": "vaultdb", "sub": USER, "exp": time.time() + 3_600}).encode()
    native.trust([jwk(key, "EdDSA", alg="Ed25519")], native.token(key, "EdDSA"))
    assert native.status(sign_text(b'{"alg":"Ed25519"}', claims, key.sign)) == 200


def test_a_bad_file_locks_out_only_the_tokens_of_its_issuer(two_issuers: tuple[Native, Any]) -> None:
    native, east = two_issuers
    tokens = [native.token(), native.token(east, aud="store", email=USER)]
    native.file.write_text("")
    native.wait_for_health(lambda health: f"{native.file}: it is empty; keeping the previous keys" in health)
    assert [native.status(token) for token in tokens] == [200, 403]

    native.cluster.nodes[0].kill(signal.SIGTERM, servers.WAIT_SECONDS_MAX)
    native.cluster.restart(0)
    native.wait_for_health(lambda health: f"{native.file}: it is empty; refusing" in health)
    checks.wait_until("the node is ready", servers.WAIT_SECONDS_MAX, lambda: native.http.request("GET", "/readyz")[0] == 200)
    assert [native.status(token) for token in tokens] == [401, 403]

    native.trust(public_pem(native.key), tokens[0])
    native.wait_for_health(lambda health: str(native.file) not in health)


def test_the_largest_token_passes_every_client_and_a_larger_one_is_explained(native: Native, tmp_path: pathlib.Path) -> None:
    http, authority = native.cluster.endpoint(0), native.cluster.authority()
    etcdctl = [servers.ETCDCTL, f"--endpoints=https://{native.cluster.etcd_endpoint(0)}", f"--cacert={authority}", f"--user={USER}"]
    vaultdb = [servers.VAULTDB, "get", "app/a", f"--endpoints={http}", f"--tls-ca={authority}"]
    python = [sys.executable, "-c", "import vaultdb; vaultdb.Client().get('app/a')"]
    for size, expected in [(TOKEN_BYTES_MAX, 200), (TOKEN_BYTES_MAX + 1, 401)]:
        token = sign_with_size(native.key, "RS256", {"iss": ISSUER, "aud": "vaultdb", "sub": USER}, size)
        assert native.status(token) == expected
        (tmp_path / "token").write_text(token)
        variables = {"VAULTDB_ENDPOINTS": http, "VAULTDB_TLS_CA": authority, "VAULTDB_TOKEN": token, "PYTHONPATH": str(PYTHON_CLIENT)}
        for done in [
            servers.run(*etcdctl, f"--password={token}", "get", "app/a"), servers.run(*vaultdb, f"--token-file={tmp_path}/token"),
            servers.run(*python, **variables),
        ]:
            assert done.returncode == 0 if expected == 200 else "the token is too large" in done.stderr, done.stderr
    assert b"the token is too large" in native.etcd.request("POST", "/v3/kv/range", json.dumps(OWN), {"Authorization": token})[1]
    native.wait_for_line(f"more than {TOKEN_BYTES_MAX} bytes")


def test_keys_count_as_issuers_publish_them(native: Native) -> None:
    def number(value: int, size: int) -> str:
        return encode(value.to_bytes(size, "big"))

    # The first byte of a coordinate of P-521 is zero in every second key.
    short = next(key for key in (new_key("ES512") for _ in range(100)) if key.public_key().public_numbers().x >> 520 == 0)
    curve = new_key("ES256")
    modulus = native.key.public_key().public_numbers().n.to_bytes(256, "big")
    forms = [
        (native.key, "RS256", {"n": base64.urlsafe_b64encode(modulus).decode()}),
        (native.key, "RS256", {"n": base64.b64encode(b"\0\0" + modulus).decode()}),
        (native.key, "RS256", {"key_ops": []}),
        (curve, "ES256", {"use": "jwt-svid"}),
        (curve, "ES256", {"y": number(curve.public_key().public_numbers().y, 33)}),
        (short, "ES512", {"x": number(short.public_key().public_numbers().x, 65)}),
    ]
    published = [jwk(key, algorithm, kid=f"k{place}", **more) for place, (key, algorithm, more) in enumerate(forms)]
    tokens = [native.token(key, algorithm, {"kid": f"k{place}"}) for place, (key, algorithm, _) in enumerate(forms)]
    native.trust([jwk(curve, "ES256", kid="authority", use="x509-svid"), *published], tokens[-1])
    assert [native.status(token) for token in tokens] == [200] * len(forms)
    assert native.status(native.token(curve, "ES256", {"kid": "authority"})) == 401
    native.wait_for_line('key 1 is ignored: its use is "x509-svid", so it does not sign JWTs (kid "authority")')


def test_a_token_has_the_rights_of_its_user_for_as_long_as_that_exists(native):
    token = native.token()
    assert [native.status(token), native.status(token, "other")] == [200, 403]
    assert native.status(native.token(aud="vaultdb", nbf=time.time() + 30)) == 200
    etcdctl = [servers.ETCDCTL, f"--endpoints=https://{native.cluster.etcd_endpoint(0)}", f"--cacert={native.cluster.authority()}"]
    assert servers.output(*etcdctl, f"--user={USER}", f"--password={token}", "get", "app/a") == "app/a\n1\n"
    assert servers.run(*etcdctl, "--user=root", f"--password={token}", "get", "app/a").returncode != 0
    native.cluster.as_admin("user", "remove", USER, "--yes")
    assert native.status(token) == 401


def test_a_flawed_token_gets_401_and_its_reason_is_logged(native):
    stranger = new_key("RS256")
    native.cluster.as_admin("token", "create", "reports", "--read-all")
    for reason, tokens in {
        "its issuer is not": [native.token(iss=name) for name in (None, ISSUER + "/", [ISSUER])],
        "its audience": [native.token(aud=name) for name in (None, [], "vaultdb2", ["other"])],
        "claim exp is missing": [native.token(exp=None), native.token(exp="9999999999")],
        "it has expired": [native.token(exp=time.time() - 1), native.token(exp=-1)],
        "not valid yet": [native.token(nbf=time.time() + 3_000)],
        "claim sub is missing": [native.token(sub=None), native.token(sub=[USER])],
        "who is not a user": [native.token(sub=name) for name in ("", "root", "reports")],
        "has signed it": [native.token(stranger, headers={"jwk": jwk(stranger, "RS256")}), native.token().rpartition(".")[0] + "."],
        "its algorithm PS256": [native.token(algorithm="PS256")],
        "its algorithm HS256": [signed_with_public_key(native.key, native.token())],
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
        "--jwt-other-issuer=label=l,keys=small,issuer=i,audience=a": "needs a secure cluster",
        "--jwt-other-issuer=label=l,keys=missing,issuer=i,audience=a --cluster-secret-file=secret": "missing: No such file",
        f"--jwt-keys=small {claims} --jwt-issuer=new --cluster-secret-file=secret": "2048 to 8192 bits",
        f"--jwt-keys=private {claims} --cluster-secret-file=secret": "neither a public key",
    }.items():
        ports = ["-haddr", f"{host(0)}:{HTTP}", "-raddr", f"{host(0)}:{PEER}"]
        done = servers.run(servers.VAULTDB, "-id", "n", *ports, *flags.split(), "./data", cwd=tmp_path)
        assert done.returncode == 2 and reason in done.stderr
