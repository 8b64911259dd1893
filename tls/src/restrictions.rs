//! etcd's flags that admit only some certificates of an authority.
//!
//! Invariant: the revocation list is read for each connection, as in etcd. While it cannot be read, nobody is admitted.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use vaultdb_kv::text;
use x509_parser::parse_x509_crl;

use crate::fields::Fields;
use crate::host_names::is_for_host;

/// That is about 100,000 certificates.
const LIST_BYTES_MAX: usize = 4 << 20;
/// Only one list is in memory at a time.
static READS: Semaphore = Semaphore::const_new(1);

/// An empty list of names allows all.
#[derive(Debug, Clone, Default)]
pub struct Restrictions {
    pub common_names: Vec<String>,
    pub hosts: Vec<String>,
    pub revocation_list: Option<PathBuf>,
}

/// # Errors
/// If nobody could connect with this revocation list.
pub fn check_revocation_list(file: &Path) -> io::Result<()> {
    is_revoked(file, &[]).map(drop)
}

impl Restrictions {
    /// # Errors
    /// The end of the sentence "the certificate …".
    pub async fn check(&self, chain: &[CertificateDer<'static>]) -> Result<(), String> {
        let Self { common_names, hosts, revocation_list } = self;
        let own = chain.first().ok_or("is missing")?;
        let name = || Fields::of(own).ok()?.common_name();
        if !common_names.is_empty() && !name().is_some_and(|name| common_names.contains(&name)) {
            return Err(format!("has none of the allowed common names: {}", common_names.join(", ")));
        }
        if !hosts.is_empty() && !hosts.iter().any(|host| is_for_host(own, host)) {
            return Err(format!("has none of the allowed host names: {}", hosts.join(", ")));
        }
        let Some(file) = revocation_list.clone() else { return Ok(()) };
        let chain = chain.to_vec();
        let turn = READS.acquire().await;
        let check = move || {
            let _turn = turn;
            match is_revoked(&file, &chain) {
                Ok(false) => Ok(()),
                Ok(true) => Err(format!("is revoked by {}", file.display())),
                Err(error) => Err(format!("cannot be checked: {}: {error}", file.display())),
            }
        };
        spawn_blocking(check).await.map_err(|error| error.to_string())?
    }
}

/// The operator vouches for the file, so only its serial numbers count. It has one list in DER, or any number in PEM.
fn is_revoked(file: &Path, chain: &[CertificateDer<'_>]) -> io::Result<bool> {
    let mut bytes = Vec::new();
    if File::open(file)?.take(LIST_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > LIST_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {LIST_BYTES_MAX} bytes")));
    }
    let pem = text::pem(&bytes).unwrap_or_default();
    let lists = CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let mut lists = lists.map_err(io::Error::other)?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let shown = chain
        .iter()
        .map(|certificate| Fields::of(certificate))
        .collect::<Result<Vec<_>, _>>()
        .map_err(io::Error::other)?;
    for list in &lists {
        let (_, list) = parse_x509_crl(list)
            .map_err(|_| io::Error::other("it is not a revocation list in PEM or DER"))?;
        if list
            .iter_revoked_certificates()
            .any(|revoked| shown.iter().any(|shown| shown.parsed.serial == *revoked.serial()))
        {
            return Ok(true);
        }
    }
    Ok(false)
}
