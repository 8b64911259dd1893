"""In etcd mode, the certificates of clients and peers count if they do in etcd."""

import shutil
import ssl

import checks
import pytest

import servers
from launcher import CLIENT, ETCD, EXISTING, HTTP, PEER, host

AUTHORITY, LEAF = "basicConstraints=CA:TRUE", "basicConstraints=CA:FALSE"
ADDRESSES = f"subjectAltName=IP:127.0.0.1,IP:{host(0)},IP:{host(1)}"
# On the loopback interface, all calls come from 127.0.0.1.
ELSEWHERE = f"subjectAltName=IP:{host(1)}"


@pytest.fixture(autouse=True)
def with_tls(site):
    site.use_tls()


def openssl(site, line):
    servers.output("openssl", *line.split(), cwd=site.home)


def issue(site, name, *extensions, by="ca", days=2, curve="P-256", digest="sha256"):
    """Without extensions it has version 1. The file also has its issuers."""
    (site.home / "extensions").write_text("\n".join(extensions))
    openssl(site, f"req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:{curve} -keyout {name}.key -subj /CN={name} -out request")
    signer = f"-CA {by}.pem -CAkey {by}.key" if by else f"-signkey {name}.key"
    openssl(site, f"x509 -req -in request {signer} -{digest} -days {days} -out {name}.pem {'-extfile extensions' if extensions else ''}")
    if by:
        join(site, name, name, by)
    return name


def join(site, name, *parts):
    (site.home / f"{name}.pem").write_text("".join((site.home / f"{part}.pem").read_text() for part in parts))


def revoke(site, name):
    (site.home / "index").write_text("")
    (site.home / "ca.cnf").write_text("[ca]\ndefault_ca=ca\ndatabase=index\ndefault_md=sha256\ncertificate=ca.pem\nprivate_key=ca.key")
    openssl(site, f"ca -config ca.cnf -revoke {name}.pem")
    openssl(site, "ca -config ca.cnf -gencrl -crldays 1 -out revoked")


def connects(site, number, tls, port=CLIENT):
    return site.request(number, "/livez", port=port, tls=tls)[0] == 200


def as_peer(name):
    return f"--peer-cert-file={name}.pem", f"--peer-key-file={name}.key"


def test_the_same_client_certificates_count_as_in_etcd(site):
    trusted = [
        issue(site, "expired", AUTHORITY, by="", days=-1), issue(site, "client", LEAF, by=""),
        issue(site, "of-servers", AUTHORITY, "extendedKeyUsage=serverAuth", by=""),
    ]
    join(site, "trusted", "ca", *trusted, issue(site, "short", f"{AUTHORITY},pathlen:0", by=""))
    unfit = [*trusted, issue(site, "no-sign", AUTHORITY, "keyUsage=digitalSignature"), issue(site, "too-deep", AUTHORITY, by="short")]
    bad = [issue(site, f"by-{issuer}-{len(lines)}", *lines, by=issuer) for issuer in [*unfit, "stranger", "ada"] for lines in ([], [LEAF])]
    bad += [issue(site, "old", days=-1), issue(site, "critical", AUTHORITY, "1.2.3.4=critical,ASN1:NULL")]
    good = [
        "client", issue(site, "version-1"), issue(site, "middle", AUTHORITY, curve="P-521"), issue(site, "below", LEAF, by="middle"),
        issue(site, "any", "extendedKeyUsage=anyExtendedKeyUsage"), issue(site, "p521", LEAF, curve="P-521"),
        issue(site, "p384", AUTHORITY, curve="P-384", digest="sha512"), issue(site, "sha512", LEAF, by="p384", digest="sha512"),
    ]
    # This CA has the name of the trusted one, but another key.
    bad.append(issue(site, "by-namesake", LEAF, by=issue(site, "test-ca", AUTHORITY, by=""), digest="sha512"))
    site.has_http = True
    for number, binary in enumerate([ETCD, ""]):
        site.start_all([number], site.cluster(number), "--trusted-ca-file=trusted.pem", binary=binary)
    for number, port, version in [(0, CLIENT, "TLSv1_3"), (1, CLIENT, "TLSv1_3"), (1, CLIENT, "TLSv1_2"), (1, HTTP, "TLSv1_3")]:
        for name in ["", *good, *bad]:
            tls = site.tls(name)
            tls.maximum_version = ssl.TLSVersion[version]
            assert connects(site, number, tls, port) == (name in good), (number, port, version, name)


def test_host_names_and_a_revocation_list_restrict_the_clients_of_both_ports(site):
    site.has_http = True
    site.start_all([0], "--client-cert-allowed-hostname=other,localhost", "--client-crl-file=revoked")
    names = ["root", "ada", issue(site, "worker", "subjectAltName=DNS:worker")]

    def admitted():
        return [name for port in (CLIENT, HTTP) for name in names if connects(site, 0, site.tls(name), port)]

    assert admitted() == [] and "cannot be checked" in site.log(0)
    revoke(site, "ada")
    assert admitted() == ["root"] * 2
    revoke(site, "root")
    openssl(site, "crl -in revoked -outform DER -out revoked")
    assert admitted() == ["ada"] * 2


def test_only_the_listed_cipher_suites_and_versions_are_spoken(site):
    site.start_all([0], "--cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA", "--tls-max-version=TLS1.2")
    assert "TLS_RSA_WITH_AES_128_CBC_SHA is not supported" in site.log(0)
    for ciphers in ("CHACHA20", "AESGCM"):
        tls = site.tls("peer")
        tls.set_ciphers(ciphers)
        for port in (CLIENT, PEER):
            assert ("handshake failure" in site.request(0, "/version", port=port, tls=tls)[1]) == (ciphers == "AESGCM")


@pytest.mark.parametrize(("extensions", "flag", "refusal"), [
    ([ELSEWHERE], "", "is for another address"),
    ([ELSEWHERE], "--experimental-peer-skip-client-san-verification", ""),
    ([f"{ELSEWHERE},DNS:localhost"], "", ""),
    (["subjectAltName=IP:127.0.0.1"], "", "is for another host"),
    ([ADDRESSES, "extendedKeyUsage=serverAuth"], "", "is not for clients"),
    ([ADDRESSES, AUTHORITY], "--peer-cert-allowed-cn=peer,worker", ""),
    ([ADDRESSES], "--peer-cert-allowed-cn=peer", "none of the allowed common names"),
    ([ADDRESSES], "--peer-cert-allowed-hostname=localhost", "none of the allowed host names"),
    ([ADDRESSES], "--peer-crl-file=revoked", "is revoked"),
])
def test_a_peer_needs_a_certificate_that_fits_it(site, extensions, flag, refusal):
    revoke(site, issue(site, "worker", *extensions, curve="P-521"))
    site.start_all([0], *flag.split())
    site.ctl(0, "put a 1")
    site.ctl(0, f"member add m1 --peer-urls={site.url(1, PEER)}")
    site.start(1, site.cluster(0, 1), EXISTING, *as_peer("worker"))
    if refusal:
        site.wait_for_line(0, refusal)
        site.error(1, "get a --consistency=s --command-timeout=2s")
    else:
        site.wait_ready(1)
        assert site.ctl(1, "get a") == "a\n1\n"


def test_an_upgraded_member_says_which_certificate_to_replace(site):
    site.unpack("0.5.0/etcd-unfit-peer")
    issue(site, "worker", f"subjectAltName=IP:{site.host(1)}", "extendedKeyUsage=serverAuth")
    site.start(0, site.cluster(0, 1))
    site.start(1, site.cluster(0, 1), *as_peer("worker"))
    site.wait_for_line(1, "worker.pem: other nodes will refuse this certificate: it is not for clients")
    site.stop(1)
    site.start_all([1])
    site.insist(1, "--user ada:horse put app/a 1")


def test_a_new_authority_for_peers_counts_without_a_restart(site):
    join(site, "peers", "ca")
    site.start_all([0], "--peer-trusted-ca-file=peers.pem")
    site.ctl(0, "put a 1")
    site.ctl(0, f"member add m1 --learner --peer-urls={site.url(1, PEER)}")
    join(site, "both", "ca", issue(site, "next", AUTHORITY, by=""))
    issue(site, "worker", ADDRESSES, LEAF, by="next")
    site.start(1, site.cluster(0, 1), EXISTING, "--peer-trusted-ca-file=both.pem", *as_peer("worker"))
    site.error(1, "get a --consistency=s --command-timeout=2s")
    shutil.copy(site.home / "both.pem", site.home / "peers.pem")
    # The file is read once a minute.
    checks.wait_until("the file is read", 180, lambda: "the new CAs for peers are in use" in site.log(0))
    site.insist(1, "get a --consistency=s")
