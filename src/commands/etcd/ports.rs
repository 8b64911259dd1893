//! Turns etcd's flags into the ports of a node and their certificates.
//!
//! Invariant: a flag that asks for TLS or for certificates is never dropped without a word.

use std::path::{Path, PathBuf};

use vaultdb_edge::CertificateRules;
use vaultdb_etcd::{ClientCertificates, Port};
use vaultdb_kv::etcd_member::{EtcdMember, Url, ETCD_MEMBER_BYTES_MAX};
use vaultdb_kv::{ClientCertGrants, ClusterSecret};
use vaultdb_tls::{server_from_files, ClientTrust, PeerCertificate};

use super::flags::{invalid, Flags};
use super::settings::{member_name, quota_bytes};
use crate::etcd_mode::EtcdMode;
use crate::failure::Failure;

const CLIENT_URL: &str = "http://localhost:2379";
pub const PEER_URL: &str = "http://localhost:2380";

/// Reads the certificates. `peer_urls` are those of this member.
///
/// # Errors
/// [`Failure::Usage`].
pub fn etcd_mode(flags: &Flags, peer_urls: Vec<String>) -> Result<EtcdMode, Failure> {
    let client_urls =
        flags.urls("advertise-client-urls", CLIENT_URL)?.into_iter().map(|(text, _)| text).collect();
    let member = EtcdMember { name: member_name(flags).to_owned(), peer_urls, client_urls };
    if member.bytes() > ETCD_MEMBER_BYTES_MAX {
        return Err(invalid(
            "name",
            format!("with the URLs, it has more than {ETCD_MEMBER_BYTES_MAX} bytes"),
        ));
    }
    let listening = flags.urls("listen-peer-urls", PEER_URL)?;
    let has_tls = member.peer_urls[0].starts_with("https:");
    if listening.iter().any(|(_, url)| url.is_https != has_tls) {
        return Err(invalid(
            "listen-peer-urls",
            format!("all must have the scheme of {}", member.peer_urls[0]),
        ));
    }
    Ok(EtcdMode {
        member,
        peer_addresses: listening.into_iter().map(|(_, url)| url.address).collect(),
        peer_certificate: peer_certificate(flags, has_tls)?,
        ports: client_ports(flags)?,
        client_certificates: flags.get("trusted-ca-file").map(client_rules).transpose()?,
        quota_bytes: quota_bytes(flags)?,
    })
}

fn peer_certificate(flags: &Flags, has_tls: bool) -> Result<Option<PeerCertificate>, Failure> {
    if !has_tls {
        if flags.has("peer-cert-file") || flags.has("peer-client-cert-auth") {
            log::warn!("the peer URLs begin with http://, so peers need no certificate");
        }
        return Ok(None);
    }
    let file = |name| needed_file(flags, name, "a peer URL with https");
    let authority = file("peer-trusted-ca-file")?;
    let opened = PeerCertificate::open(file("peer-cert-file")?, file("peer-key-file")?, &authority);
    opened.map(Some).map_err(|error| Failure::usage(error.to_string()))
}

fn client_ports(flags: &Flags) -> Result<Vec<(String, Port)>, Failure> {
    let mut urls = Vec::new();
    for (name, default) in
        [("listen-client-urls", CLIENT_URL), ("listen-client-http-urls", ""), ("listen-metrics-urls", "")]
    {
        urls.extend(
            flags.urls(name, default)?.into_iter().map(|(_, url)| (url, name == "listen-metrics-urls")),
        );
    }
    let secure = urls.iter().any(|(url, _)| url.is_https).then(|| secure_port(flags)).transpose()?;
    let asks_for_certificates = flags.has("trusted-ca-file") || flags.has("client-cert-auth");
    let port = |(Url { is_https, address }, is_for_metrics): (Url, bool)| {
        if !is_https && !is_for_metrics && asks_for_certificates {
            log::warn!("clients of http://{address} need no certificate");
        }
        (address, Port { is_for_metrics, ..secure.clone().filter(|_| is_https).unwrap_or_default() })
    };
    Ok(urls.into_iter().map(port).collect())
}

fn secure_port(flags: &Flags) -> Result<Port, Failure> {
    let file = |name| needed_file(flags, name, "a URL with https");
    let tls = server_from_files(file("cert-file")?, file("key-file")?)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let client_certificates = match (flags.has("client-cert-auth"), flags.has("trusted-ca-file")) {
        (true, false) => return Err(invalid("trusted-ca-file", "--client-cert-auth needs it")),
        (true, true) => ClientCertificates::AdmitAndIdentify,
        (false, true) => ClientCertificates::Admit,
        (false, false) => ClientCertificates::Optional,
    };
    if flags.get("tls-max-version").is_some_and(|version| version != "TLS1.3") {
        return Err(invalid("tls-max-version", "only TLS1.3 is supported"));
    }
    let requires_tls13 = match flags.get("tls-min-version") {
        None | Some("TLS1.2") => false,
        Some("TLS1.3") => true,
        Some(other) => {
            return Err(invalid("tls-min-version", format!("\"{other}\" is not TLS1.2 or TLS1.3")))
        }
    };
    Ok(Port { tls: Some(tls), requires_tls13, client_certificates, is_for_metrics: false })
}

fn client_rules(authority: &str) -> Result<CertificateRules, Failure> {
    // The node issues no certificates, so its own authority has a secret that nobody else knows.
    let secret =
        ClusterSecret::random().map_err(|error| Failure::Other(format!("no random numbers: {error}")))?;
    let trust = ClientTrust::open(&secret.into(), Some(Path::new(authority)));
    Ok(CertificateRules {
        trust: trust.map_err(|error| invalid("trusted-ca-file", error))?,
        grants: ClientCertGrants::User,
    })
}

fn needed_file(flags: &Flags, name: &str, reason: &str) -> Result<PathBuf, Failure> {
    flags.get(name).map(PathBuf::from).ok_or_else(|| invalid(name, format!("{reason} needs it")))
}
