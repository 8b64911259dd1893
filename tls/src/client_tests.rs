//! Which certificates count as those of clients, and that these are of no use between nodes.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, DnValue, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use tempfile::NamedTempFile;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use vaultdb_client::tls::trust_authority_as;
use vaultdb_kv::{unix_ms, ClusterSecrets, Grants, Token};

use crate::authority::{common_name, Authority};
use crate::client_authorities::unit_of_hash;
use crate::{Certificates, ClientCertificate, ClientTrust, Holder, Unusable};

fn secrets(letters: &str) -> ClusterSecrets {
    let lines: Vec<_> = letters.chars().map(|letter| letter.to_string().repeat(32)).collect();
    ClusterSecrets::parse(&lines.join("\n")).unwrap()
}

fn token(expires_ms: Option<u64>) -> Token {
    Token { name: "app".into(), hash: [0xa7; 32], grants: Grants::default(), expires_ms }
}

fn shown(trust: &Arc<ClientTrust>, pem: &str) -> ClientCertificate {
    ClientCertificate::new(trust.clone(), vec![CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()], true)
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn trusting(pem: &str) -> (Arc<ClientTrust>, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, pem).unwrap();
    (ClientTrust::open(&secrets("s"), Some(file.path())).unwrap(), file)
}

/// With the unit by which the cluster's own certificates name a token.
fn issue(authority: &CertifiedIssuer<'_, KeyPair>, name: impl Into<DnValue>) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name("");
    params.distinguished_name.push(DnType::CommonName, name);
    params.distinguished_name.push(DnType::OrganizationalUnitName, unit_of_hash(&token(None).hash));
    params.signed_by(&KeyPair::generate().unwrap(), authority).unwrap().pem()
}

#[test]
fn a_certificate_expires_while_its_connection_is_open() {
    let (trust, end_ms) = (ClientTrust::open(&secrets("s"), None).unwrap(), unix_ms() + 60_000);
    let certificate = shown(&trust, &trust.issue(&token(Some(end_ms))).unwrap().certificate);
    // Also if the clock is set back.
    for (now_ms, is_valid) in
        [(unix_ms(), true), (end_ms, true), (end_ms + 1_000, false), (end_ms, true), (0, false)]
    {
        assert_eq!(
            certificate.holder(now_ms).ok(),
            is_valid.then_some(Holder::Token([0xa7; 32])),
            "{now_ms}"
        );
    }
}

#[test]
fn issued_certificates_count_as_long_as_their_secret() {
    let issued = ClientTrust::open(&secrets("on"), None).unwrap().issue(&token(None)).unwrap().certificate;
    for (letters, is_valid) in [("o", true), ("no", true), ("n", false)] {
        let trust = ClientTrust::open(&secrets(letters), None).unwrap();
        assert_eq!(shown(&trust, &issued).holder(unix_ms()).is_ok(), is_valid, "{letters}");
    }
}

#[test]
fn other_authorities_name_users_and_never_tokens() {
    let authority = authority();
    let (trust, _file) = trusting(&authority.pem());
    let holder = |name: DnValue| shown(&trust, &issue(&authority, name)).holder(unix_ms());
    assert_eq!(holder(DnValue::PrintableString("app".try_into().unwrap())), Ok(Holder::Name("app".into())));
    assert_eq!(holder(DnValue::BmpString("Zoë".try_into().unwrap())), Ok(Holder::Name("Zoë".into())));
    assert_eq!(holder("x".repeat(256).into()), Ok(Holder::Name("x".repeat(256).into())));
    assert_eq!(holder("x".repeat(257).into()), Err(Unusable::Name));
}

#[test]
fn a_self_signed_certificate_counts_if_it_is_in_the_file_and_valid() {
    let (named, other) = (authority(), authority());
    let (trust, _file) = trusting(&named.pem());
    let holder = |pem: String, now_ms| shown(&trust, &pem).holder(now_ms);
    assert_eq!(holder(named.pem(), unix_ms()), Ok(Holder::Name("rcgen self signed cert".into())));
    assert!(matches!(holder(named.pem(), 0), Err(Unusable::NotYetValid(_))));
    assert_eq!(holder(other.pem(), unix_ms()), Err(Unusable::OfAuthority));
}

#[test]
fn a_changed_file_is_used_once_it_is_complete() {
    let (old, new) = (authority(), authority());
    let (trust, file) = trusting(&old.pem());
    let certificates = [&old, &new].map(|authority| shown(&trust, &issue(authority, "app")));
    let both = old.pem() + &new.pem();
    for (text, valid) in [
        ("", [true, false]),
        (&both[..both.len() - 99], [true, false]),
        (&both, [true, true]),
        (&new.pem(), [false, true]),
    ] {
        fs::write(&file, text).unwrap();
        trust.reload();
        assert_eq!(certificates.each_ref().map(|shown| shown.holder(unix_ms()).is_ok()), valid, "{text}");
    }
    fs::write(&file, old.pem().repeat(1_000)).unwrap();
    let refused = ClientTrust::open(&secrets("s"), Some(file.path())).unwrap_err().to_string();
    assert!(refused.contains("keep only those of your clients"), "{refused}");
}

/// Even if the operator names the cluster's `ca.pem` as the authority of clients.
#[test]
fn a_node_is_no_client() {
    let of_nodes = Authority::derive(secrets("s").current()).unwrap();
    let (trust, _file) = trusting(&of_nodes.pem());
    let chain = of_nodes.issue(&["raft.vaultdb".into()], &[ClientAuth], unix_ms()).unwrap().cert;
    assert_eq!(ClientCertificate::new(trust, chain, true).holder(unix_ms()), Err(Unusable::OtherAuthority));
}

#[tokio::test]
async fn the_raft_port_refuses_the_certificate_of_a_client() {
    let node = Certificates::new(&secrets("s"), &[], None).unwrap();
    let (server, _) = node.raft(vec!["raft.vaultdb".into()]).unwrap();
    let issued = ClientTrust::open(&secrets("s"), None).unwrap().issue(&token(None)).unwrap();
    let client = trust_authority_as(
        node.authority_pem().as_bytes(),
        issued.certificate.as_bytes(),
        issued.key.as_bytes(),
    );
    let (near, far) = tokio::io::duplex(1 << 16);
    let connect = TlsConnector::from(client.unwrap()).connect("raft.vaultdb".try_into().unwrap(), near);
    let (_, accepted) = tokio::join!(connect, TlsAcceptor::from(server).accept(far));
    let refused = accepted.unwrap_err().to_string();
    assert!(refused.contains("UnknownIssuer"), "{refused}");
}
