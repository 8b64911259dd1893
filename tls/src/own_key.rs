//! A certificate that the operator provides in files. They are read again while the node runs.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, SignatureScheme};
use vaultdb_client::tls::provider;
use webpki::EndEntityCert;

use crate::error::TlsError;
use crate::fields::Fields;
use crate::pem_file::{certificates, check_regularly, failed, read};

/// Files in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnCertificate {
    /// The authorities that clients and the other nodes trust. Read only at the start.
    pub authority: PathBuf,
    /// The node's certificate, and those between it and the authority.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug)]
pub struct OwnKey {
    files: OwnCertificate,
    pub authority_pem: String,
    authorities: Vec<CertificateDer<'static>>,
    current: RwLock<Arc<CertifiedKey>>,
}

impl OwnKey {
    /// A thread checks the files as long as the key is in use.
    pub fn open(files: OwnCertificate) -> Result<Arc<Self>, TlsError> {
        let authority_pem = only_certificates(&read(&files.authority)?);
        let authorities = certificates(&files.authority, &authority_pem)?;
        Self::start(files, authority_pem, authorities)
    }

    /// Like [`OwnKey::open`], but it shows the certificates of the file as they are, whoever has issued them.
    pub fn open_pair(certificate: PathBuf, key: PathBuf) -> Result<Arc<Self>, TlsError> {
        Self::start(OwnCertificate { authority: PathBuf::new(), certificate, key }, String::new(), Vec::new())
    }

    fn start(
        files: OwnCertificate,
        authority_pem: String,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Arc<Self>, TlsError> {
        let current = RwLock::new(Arc::new(load(&files, &authorities)?));
        let own = Arc::new(Self { files, authority_pem, authorities, current });
        check_regularly(&own, Self::check)?;
        Ok(own)
    }

    /// The files may be incomplete while they are replaced.
    fn check(&self) {
        match load(&self.files, &self.authorities) {
            Ok(key) if key.cert == self.current.read().cert => {}
            Ok(key) => {
                log::info!("{}: the new certificate is in use", self.files.certificate.display());
                *self.current.write() = Arc::new(key);
            }
            Err(e) => log::warn!("{e}; keeping the previous certificate"),
        }
    }

    pub fn current(&self) -> Arc<CertifiedKey> {
        self.current.read().clone()
    }
}

impl ResolvesServerCert for OwnKey {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for OwnKey {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Clients get this text, and the file may also have a key.
fn only_certificates(pem: &str) -> String {
    let blocks = pem.split_inclusive("-----END CERTIFICATE-----");
    blocks
        .filter_map(|block| Some(block[block.rfind("-----BEGIN CERTIFICATE-----")?..].to_owned() + "\n"))
        .collect()
}

/// The chain ends with the certificate of its authority: see [`super::authority::Authority::issue`].
fn load(files: &OwnCertificate, authorities: &[CertificateDer<'static>]) -> Result<CertifiedKey, TlsError> {
    let mut chain = certificates(&files.certificate, &read(&files.certificate)?)?;
    let key = PrivateKeyDer::from_pem_slice(read(&files.key)?.as_bytes());
    let key = key.map_err(|e| failed(&files.key, e))?;
    let last = chain.last().expect("there is a certificate");
    if !authorities.is_empty() && !authorities.contains(last) {
        let parsed = EndEntityCert::try_from(last).map_err(|e| failed(&files.certificate, e))?;
        let issuer = parsed.issuer().to_vec();
        let issued = |authority: &&CertificateDer<'static>| {
            EndEntityCert::try_from(*authority).is_ok_and(|authority| authority.subject() == issuer)
        };
        let authority = authorities.iter().find(issued).ok_or_else(|| {
            failed(&files.certificate, format!("not issued by a CA in {}", files.authority.display()))
        })?;
        chain.push(authority.clone());
    }
    // rustls would compare the two keys, but it cannot read a certificate of version 1.
    let key = provider().key_provider.load_private_key(key).map_err(|e| failed(&files.key, e))?;
    let certified = Fields::of(&chain[0]).map_err(|e| failed(&files.certificate, e))?.parsed.subject_pki.raw;
    if key.public_key().is_some_and(|public| *public != *certified) {
        return Err(failed(&files.key, rustls::Error::from(InconsistentKeys::KeyMismatch)));
    }
    Ok(CertifiedKey::new(chain, key))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    #[test]
    fn changed_files_are_used_once_they_fit_together() {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let issue = || {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(["h".to_owned()]).unwrap().signed_by(&key, &authority);
            (certificate.unwrap().pem(), key.serialize_pem())
        };
        let dir = tempfile::tempdir().unwrap();
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
        let ((first_cert, first_key), (next_cert, next_key)) = (issue(), issue());
        fs::write(&ca, first_key.clone() + &authority.pem()).unwrap();
        fs::write(&cert, &first_cert).unwrap();
        fs::write(&key, &next_key).unwrap();
        let files = OwnCertificate { authority: ca, certificate: cert.clone(), key: key.clone() };
        let refused = OwnKey::open(files.clone()).unwrap_err().to_string();
        assert!(refused.starts_with(&key.display().to_string()), "{refused}");

        fs::write(&key, &first_key).unwrap();
        let own = OwnKey::open(files).unwrap();
        assert_eq!(own.authority_pem, authority.pem(), "without the key");
        let first = own.current();
        assert_eq!(first.cert.last(), Some(authority.der()), "clients find the authority by its hash");
        for (path, text) in [(&cert, next_cert.as_str()), (&key, ""), (&key, &first_key)] {
            fs::write(path, text).unwrap();
            own.check();
            assert!(Arc::ptr_eq(&own.current(), &first), "the files do not fit together");
        }
        fs::write(&key, &next_key).unwrap();
        own.check();
        assert_ne!(own.current().cert, first.cert);
    }
}
