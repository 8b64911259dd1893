//! An authority of an operator, and client certificates of every kind.

use std::fs;
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    date_time_ymd, BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa,
    KeyPair,
};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::ClientConfig;
use tempfile::NamedTempFile;
use vaultdb_kv::users::{Permission, Rights, UserChange};
use vaultdb_kv::ClusterSecrets;
use vaultdb_tls::{ClientTrust, IssuedCertificate};

use crate::fake_node::FakeNode;

/// From `openssl x509 -req` without extensions. rcgen cannot make one.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBFzCBvwIUOCjybfgeRmZoJ3vjlQdlnajkDK0wCgYIKoZIzj0EAwIwDjEMMAoG
A1UEAwwDYXBwMCAXDTI2MTIyNjEyMzQ1M1oYDzIxMjYxMjAyMTIzNDUzWjAOMQww
CgYDVQQDDANhcHAwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQz5rE2Bvs8clpl
V5GeUJPY7d3J2foAtfWrl4NVR96BBXOt1fXQLPFyPGhY0kZrFel/AatJuPgHleZj
T94E+HboMAoGCCqGSM49BAMCA0cAMEQCIFoXTK/kHQxDnCgXUk/bxgsMKSSfhKL5
IwqQQJKGI5N+AiA7ApUpNVvETZncYcMjCoFw+AMIjgwAC8m79K6NCr/ejw==
-----END CERTIFICATE-----";

/// The file of `--tls-client-ca` with one authority, and what a node makes of it.
pub struct ClientCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    pub file: NamedTempFile,
    pub trust: Arc<ClientTrust>,
}

/// A chain of certificates and a key, in PEM.
pub struct Identity {
    pub cert: String,
    pub key: String,
}

impl Default for ClientCa {
    fn default() -> Self {
        let issuer =
            CertifiedIssuer::self_signed(authority("clients"), KeyPair::generate().unwrap()).unwrap();
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, issuer.pem()).unwrap();
        let secrets = ClusterSecrets::parse(&"s".repeat(32)).unwrap();
        Self { issuer, trust: ClientTrust::open(&secrets, Some(file.path())).unwrap(), file }
    }
}

impl ClientCa {
    pub fn issue(&self, name: &str) -> Identity {
        self.issue_with(name, |_| ())
    }

    pub fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Identity {
        let (mut params, key) = (named(name), KeyPair::generate().unwrap());
        params.extended_key_usages = vec![ClientAuth];
        change(&mut params);
        Identity { cert: params.signed_by(&key, &self.issuer).unwrap().pem(), key: key.serialize_pem() }
    }

    pub fn issue_through_intermediate(&self, name: &str) -> Identity {
        let (key, issuer_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let issuer = CertifiedIssuer::signed_by(authority("team"), issuer_key, &self.issuer).unwrap();
        Identity {
            cert: named(name).signed_by(&key, &issuer).unwrap().pem() + &issuer.pem(),
            key: key.serialize_pem(),
        }
    }

    /// Certificates for this name that must count for nothing, each with words of its error.
    pub fn unusable(&self, name: &str) -> Vec<(Identity, &'static str)> {
        let year = |year| date_time_ymd(year, 1, 1);
        vec![
            (
                self.issue_with(name, |params| params.not_after = year(2001)),
                "expired at 2001-01-01T00:00:00Z",
            ),
            (self.issue_with(name, |params| params.not_before = year(3000)), "not valid before 3000-01-01"),
            (Self::default().issue(name), "add the CA to --tls-client-ca"),
            (
                self.issue_with(name, |params| params.extended_key_usages = vec![ServerAuth]),
                "usage clientAuth",
            ),
            (Identity { key: self.issue(name).key, ..self.issue(name) }, "does not match the client's key"),
            (Identity { cert: VERSION_1.into(), ..self.issue(name) }, "X.509 version 1"),
        ]
    }

    /// Puts another authority into the file, and lets the node notice it.
    pub fn replace_by(&self, other: &Self) {
        fs::write(&self.file, other.issuer.pem()).unwrap();
        self.trust.reload();
    }
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn authority(name: &str) -> CertificateParams {
    let mut params = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl From<IssuedCertificate> for Identity {
    fn from(issued: IssuedCertificate) -> Self {
        Self { cert: issued.certificate, key: issued.key }
    }
}

impl Identity {
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(self.cert.as_bytes()).map(Result::unwrap).collect()
    }

    /// A client like `tls` that shows this certificate, even if the key does not fit.
    pub fn shown_by(&self, tls: &ClientConfig) -> Arc<ClientConfig> {
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap();
        let key = tls.crypto_provider().key_provider.load_private_key(key).unwrap();
        let mut tls = tls.clone();
        tls.client_auth_cert_resolver =
            Arc::new(SingleCertAndKey::from(CertifiedKey::new(self.chain(), key)));
        // Not the sessions of the other client.
        tls.resumption = Resumption::default();
        tls.into()
    }
}

/// Adds a user without a password, who may read and write the keys from `key` up to `end`.
pub fn add_user(node: &FakeNode, name: &str, key: &str, end: &str) {
    let permission = Permission { key: key.into(), end: end.into(), rights: Rights::ReadWrite };
    for change in [
        UserChange::AddUser { name: name.into(), password: None },
        UserChange::AddRole { name: name.into() },
        UserChange::GrantPermission { role: name.into(), permission },
        UserChange::GrantRole { user: name.into(), role: name.into() },
    ] {
        node.change_users(change);
    }
}

pub fn delete_user(node: &FakeNode, name: &str) {
    node.change_users(UserChange::DeleteUser { name: name.into() });
}
