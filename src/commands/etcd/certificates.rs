//! Turns etcd's flags into the certificates that a node shows, and the rules for those of its clients and peers.
//!
//! Invariant: a flag that asks for TLS or for certificates is never dropped without a word.

use std::path::{Path, PathBuf};

use vaultdb_edge::{CertificateRole, CertificateRules};
use vaultdb_etcd::Port;
use vaultdb_kv::{ClientCertGrants, ClusterSecret};
use vaultdb_tls::{server_from_files, CipherSuites, ClientTrust, PeerCertificate, PeerRules, Restrictions};

use super::flags::{invalid, Flags};
use crate::failure::Failure;

const OF_PEERS: [&str; 5] = [
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

pub fn cipher_suites(flags: &Flags) -> Result<CipherSuites, Failure> {
    let version = |name| match flags.get(name) {
        known @ (None | Some("TLS1.2" | "TLS1.3")) => Ok(known),
        Some(other) => Err(invalid(name, format!("\"{other}\" is not TLS1.2 or TLS1.3"))),
    };
    let (mut suites, names) = (CipherSuites::default(), flags.list("cipher-suites"));
    for name in names.iter().filter(|name| !suites.has(name)) {
        log::warn!("flag --cipher-suites: {name} is not supported, so clients need another suite or TLS 1.3");
    }
    if version("tls-min-version")? == Some("TLS1.3") {
        suites = suites.with_tls12_only_by(&[]);
    } else if !names.is_empty() {
        suites = suites.with_tls12_only_by(&names);
    }
    if version("tls-max-version")? == Some("TLS1.2") {
        suites = suites.without_tls13();
    }
    match suites.is_empty() {
        true => {
            Err(invalid("tls-max-version", "--tls-min-version or --cipher-suites leaves nothing of TLS1.2"))
        }
        false => Ok(suites),
    }
}

pub fn warn_of_plain_peers(flags: &Flags) {
    if OF_PEERS.iter().any(|name| flags.has(name)) {
        log::warn!("the peer URLs begin with http://, so peers need no certificate");
    }
}

/// See [`PeerRules::is_upgraded`].
pub fn peer_certificate(
    flags: &Flags,
    suites: &CipherSuites,
    is_upgraded: bool,
) -> Result<PeerCertificate, Failure> {
    let file = |name| needed_file(flags, name, "a peer URL with https");
    let rules = PeerRules {
        authority: file("peer-trusted-ca-file")?,
        restrictions: Restrictions {
            common_names: flags.list("peer-cert-allowed-cn"),
            hosts: flags.list("peer-cert-allowed-hostname"),
            revocation_list: flags.get("peer-crl-file").map(PathBuf::from),
        },
        checks_address: !flags.has("peer-skip-client-san-verification"),
        is_upgraded,
    };
    let opened = PeerCertificate::open(file("peer-cert-file")?, file("peer-key-file")?, suites, rules);
    opened.map_err(Failure::usage)
}

pub fn secure_port(flags: &Flags, suites: &CipherSuites) -> Result<Port, Failure> {
    let file = |name| needed_file(flags, name, "a URL with https");
    let tls = server_from_files(file("cert-file")?, file("key-file")?, suites).map_err(Failure::usage)?;
    if flags.has("client-cert-auth") {
        needed_file(flags, "trusted-ca-file", "--client-cert-auth")?;
    }
    Ok(Port { tls: Some(tls), ..Port::default() })
}

pub fn client_rules(flags: &Flags) -> Result<Option<CertificateRules>, Failure> {
    let Some(authority) = flags.get("trusted-ca-file") else {
        if flags.has("client-crl-file") || flags.has("client-cert-allowed-hostname") {
            log::warn!("clients need no certificate without --trusted-ca-file, so the flags that restrict theirs have no effect");
        }
        return Ok(None);
    };
    // The node issues no certificates, so its own authority has a secret that nobody else knows.
    let secret =
        ClusterSecret::random().map_err(|error| Failure::Other(format!("no random numbers: {error}")))?;
    let trust = ClientTrust::open(&secret.into(), Some(Path::new(authority)));
    Ok(Some(CertificateRules {
        trust: trust.map_err(|error| invalid("trusted-ca-file", error))?,
        grants: ClientCertGrants::User,
        role: if flags.has("client-cert-auth") {
            CertificateRole::AdmitAndIdentify
        } else {
            CertificateRole::Admit
        },
        restrictions: Restrictions {
            common_names: flags.list("client-cert-allowed-cn"),
            hosts: flags.list("client-cert-allowed-hostname"),
            revocation_list: flags.get("client-crl-file").map(PathBuf::from),
        },
    }))
}

fn needed_file(flags: &Flags, name: &str, reason: &str) -> Result<PathBuf, Failure> {
    flags.get(name).map(PathBuf::from).ok_or_else(|| invalid(name, format!("{reason} needs it")))
}
