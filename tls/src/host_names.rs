//! Whether a certificate is that of a host, by its name or by the address from which it calls.

use std::net::{IpAddr, ToSocketAddrs};

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use vaultdb_client::resolver;
use webpki::EndEntityCert;
use x509_parser::prelude::GeneralName;

use crate::fields::Fields;

/// Limits the threads that wait for a name server. A lookup goes on after its connection has been given up.
static LOOKUPS: Semaphore = Semaphore::const_new(8);

/// `host` is a name or an IP address.
pub fn is_for_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    match (EndEntityCert::try_from(certificate), ServerName::try_from(host)) {
        (Ok(certificate), Ok(host)) => certificate.verify_is_valid_for_subject_name(&host).is_ok(),
        _ => false,
    }
}

/// Whether it has the address, or a name that belongs to it. As in etcd, a certificate that names no host fits every caller.
pub async fn is_for_caller(certificate: CertificateDer<'static>, ip: IpAddr) -> bool {
    let Some((names, has_addresses)) = hosts(&certificate) else { return false };
    // The names of members are remembered, so members stay in contact without a name server.
    if is_for_host(&certificate, &ip.to_string())
        || names.iter().any(|name| resolver::known(name).contains(&ip))
    {
        return true;
    }
    if names.is_empty() {
        return !has_addresses;
    }
    let turn = LOOKUPS.acquire().await;
    let look_up = move || {
        let _turn = turn;
        let leads_there = |name: &String| {
            (name.as_str(), 0).to_socket_addrs().is_ok_and(|mut found| found.any(|found| found.ip() == ip))
        };
        names.iter().filter(|name| !name.starts_with('*')).any(leads_there)
            || dns_lookup::lookup_addr(&ip).is_ok_and(|found| names.iter().any(|name| covers(name, &found)))
    };
    spawn_blocking(look_up).await.unwrap_or(false)
}

/// For callers, etcd lets a wildcard stand for several labels.
fn covers(name: &str, found: &str) -> bool {
    let domain = name.strip_prefix('*').filter(|domain| domain.starts_with('.'));
    domain.map_or(name == found, |domain| found.ends_with(domain))
}

/// Returns its DNS names, and whether it has IP addresses.
fn hosts(certificate: &[u8]) -> Option<(Vec<String>, bool)> {
    let (mut names, mut has_addresses) = (Vec::new(), false);
    for name in Fields::of(certificate).ok()?.alternative_names().ok()? {
        match name {
            GeneralName::DNSName(name) => names.push((*name).to_owned()),
            GeneralName::IPAddress(_) => has_addresses = true,
            GeneralName::Invalid(..) => return None,
            _ => {}
        }
    }
    Some((names, has_addresses))
}
