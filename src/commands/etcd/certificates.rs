//! Turns etcd's flags into the certificates that a node shows, and the rules for those of its clients and peers.
//!
//! Invariant: a flag that asks for TLS or for certificates applies to a URL, or stops the start.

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

/// Lists the flags that ask for certificates, but keep nobody out. etcd only warns of them.
pub fn idle_flags(flags: &Flags) -> Vec<Failure> {
    let has_https = |name: &&str| flags.list(name).iter().any(|url| url.starts_with("https:"));
    let for_clients = ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];
    let restrictions = ["client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"];
    let rules: [(&[&str], bool, &str); 3] = [
        (&OF_PEERS, has_https(&"listen-peer-urls"), "https in the peer URLs"),
        (
            &["trusted-ca-file", "client-cert-auth"],
            for_clients.iter().any(has_https),
            "a client URL with https",
        ),
        (&restrictions, flags.has("trusted-ca-file"), "--trusted-ca-file"),
    ];
    let idle = rules.into_iter().filter(|(_, applies, _)| !applies).filter_map(|(names, _, needed)| {
        let name = names.iter().find(|name| flags.has(name))?;
        Some(invalid(name, format!("it keeps nobody out without {needed}: add that, or remove the flag")))
    });
    idle.collect()
}

pub fn peer_certificate(flags: &Flags, suites: &CipherSuites) -> Result<PeerCertificate, Failure> {
    let file = |name| needed_file(flags, name, "a peer URL with https");
    let rules = PeerRules {
        authority: file("peer-trusted-ca-file")?,
        restrictions: Restrictions {
            common_names: flags.list("peer-cert-allowed-cn"),
            hosts: flags.list("peer-cert-allowed-hostname"),
            revocation_list: flags.get("peer-crl-file").map(PathBuf::from),
        },
        checks_address: !flags.has("peer-skip-client-san-verification"),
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
    let Some(authority) = flags.get("trusted-ca-file") else { return Ok(None) };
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
