//! The authorities whose client certificates count on this node: the cluster's own, which issues certificates for tokens, and
//! those in a file of the operator, which is read again while the node runs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use rustls::{DistinguishedName, RootCertStore};
use vaultdb_kv::{unix_ms, ClusterSecrets, Token};
use x509_parser::public_key::PublicKey;

use crate::authorities::Authorities;
use crate::authority::{common_name, Authority};
use crate::client_authorities::{unit_of_hash, ClientAuthorities};
use crate::error::TlsError;
use crate::fields::Fields;
use crate::pem_file::{certificates, check_regularly, failed, read};
use crate::unusable::Unusable;

/// Each handshake lists the names of the authorities, in a message of at most 64 KiB.
const NAMES_BYTES_MAX: usize = 32 * 1024;
/// The lengths of TLS and DER in front of each name.
const NAME_OVERHEAD_BYTES: usize = 6;
/// ring refuses a shorter modulus.
const RSA_BYTES_MIN: usize = 256;
/// Of the curves that etcd accepts, only P-224 is shorter, and ring lacks it.
const CURVE_BITS_MIN: usize = 256;

/// In PEM. Not `Debug`, which would print the key.
pub struct IssuedCertificate {
    pub certificate: String,
    pub key: String,
}

pub struct ClientTrust {
    issuer: Authority,
    /// The authorities of the nodes.
    of_nodes: RootCertStore,
    file: Option<PathBuf>,
    current: RwLock<Arc<ClientAuthorities>>,
}

impl fmt::Debug for ClientTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTrust")
    }
}

impl ClientTrust {
    /// # Errors
    /// If the file cannot be used.
    pub fn open(secrets: &ClusterSecrets, file: Option<&Path>) -> Result<Arc<Self>, TlsError> {
        let mut own = Vec::new();
        let mut of_nodes = RootCertStore::empty();
        for secret in secrets.all() {
            own.push(Authority::derive_for_clients(secret)?.certificate().clone());
            of_nodes.add(Authority::derive(secret)?.certificate().clone())?;
        }
        let own = Authorities::new(own)?;
        let foreign = file.map_or_else(|| Ok(Authorities::new(Vec::new())?), |file| load(file, &of_nodes))?;
        let trust = Arc::new(Self {
            issuer: Authority::derive_for_clients(secrets.current())?,
            of_nodes,
            file: file.map(Path::to_owned),
            current: RwLock::new(Arc::new(ClientAuthorities { own, foreign })),
        });
        if file.is_some() {
            check_regularly(&trust, Self::reload)?;
        }
        Ok(trust)
    }

    /// Reads the file again. It may be incomplete while it is replaced.
    pub fn reload(&self) {
        let (Some(file), current) = (&self.file, self.current()) else { return };
        match load(file, &self.of_nodes) {
            Ok(foreign) if foreign.certificates == current.foreign.certificates => {}
            Ok(foreign) => {
                log::info!("{}: the new CAs for clients are in use", file.display());
                *self.current.write() = Arc::new(ClientAuthorities { own: current.own.clone(), foreign });
            }
            Err(e) => log::warn!("{e}; keeping the previous CAs for clients"),
        }
    }

    /// By these, clients choose a certificate. A browser that has none of them does not ask its user.
    pub fn names(&self) -> Vec<DistinguishedName> {
        self.current().names()
    }

    /// A certificate that stands for this token, and not for a later one of the same name.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn issue(&self, token: &Token) -> Result<IssuedCertificate, TlsError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&token.name);
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit_of_hash(&token.hash));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let (certificate, key) = self.issuer.sign(params, unix_ms(), token.expires_ms.unwrap_or(u64::MAX))?;
        Ok(IssuedCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Judges the chain of a client in PEM, without a handshake.
    pub fn check(&self, pem: &str) -> Result<(), Unusable> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        self.current().verify(&chain.map_err(Unusable::other)?, Duration::from_millis(unix_ms())).map(drop)
    }

    /// Returns whether an authority of the operator has a key that is too short to verify any certificate.
    pub fn has_weak_authority(&self) -> bool {
        let is_weak = |authority: Fields<'_>| match authority.parsed.public_key().parsed() {
            Ok(PublicKey::RSA(key)) => key.modulus.len() < RSA_BYTES_MIN,
            Ok(PublicKey::EC(point)) => point.key_size() < CURVE_BITS_MIN,
            _ => false,
        };
        self.current().foreign.certificates.iter().any(|listed| Fields::of(listed).is_ok_and(is_weak))
    }

    pub(crate) fn current(&self) -> Arc<ClientAuthorities> {
        self.current.read().clone()
    }
}

/// Leaves out the authorities of the nodes: the file may be a copy of the cluster's `ca.pem`.
fn load(file: &Path, of_nodes: &RootCertStore) -> Result<Authorities, TlsError> {
    let keys: Vec<_> = of_nodes.roots.iter().map(|root| &root.subject_public_key_info).collect();
    let mut listed = certificates(file, &read(file)?)?;
    listed.retain(|listed| {
        !webpki::anchor_from_trusted_cert(listed)
            .is_ok_and(|root| keys.contains(&&root.subject_public_key_info))
    });
    let authorities = Authorities::new(listed).map_err(|e| failed(file, e))?;
    if authorities.store.roots.iter().map(|root| root.subject.len() + NAME_OVERHEAD_BYTES).sum::<usize>()
        > NAMES_BYTES_MAX
    {
        let reason =
            format!("the names of its CAs exceed {NAMES_BYTES_MAX} bytes: keep only those of your clients");
        return Err(failed(file, reason));
    }
    Ok(authorities)
}
