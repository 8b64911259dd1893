//! Turns etcd's flags into the ports of a node.
//!
//! Invariant: the HTTP port has TLS if any client URL has.

use std::collections::BTreeMap;

use vaultdb_etcd::Port;
use vaultdb_kv::etcd_member::{EtcdMember, Url, ETCD_MEMBER_BYTES_MAX};
use vaultdb_tls::CipherSuites;

use super::access::{token_rules, unmet_flags};
use super::certificates::{cipher_suites, client_rules, peer_certificate, secure_port};
use super::flags::{invalid, Flags};
use super::limits::{flag_limits, txn_list_max};
use super::membership::{Place, PEER_URL};
use super::settings::{member_name, quota_bytes, CLIENT_URL};
use crate::etcd_layout::Layout;
use crate::etcd_mode::EtcdSetup;
use crate::failure::Failure;

/// Reads the certificates.
pub fn etcd_setup(
    flags: &Flags,
    layout: Layout,
    Place { peer_urls, foreign }: Place,
) -> Result<EtcdSetup, Failure> {
    let member = describe_member(flags, peer_urls)?;
    let listening = flags.urls("listen-peer-urls", PEER_URL)?;
    let has_tls = member.peer_urls[0].starts_with("https:");
    if listening.iter().any(|(_, url)| url.is_https != has_tls) {
        let origin =
            if foreign.is_some() { ", which etcd's data has: see `etcdctl member update`" } else { "" };
        return Err(invalid(
            "listen-peer-urls",
            format!("all must have the scheme of {}{origin}", member.peer_urls[0]),
        ));
    }
    let suites = cipher_suites(flags)?;
    let ports = client_ports(flags, &suites)?;
    let has_https = ports.values().any(|port| port.tls.is_some() && !port.is_for_metrics);
    // VaultDB's own clients need TLS 1.3, whatever `--tls-max-version` says.
    let http_port =
        has_https.then(|| secure_port(flags, &suites.with_tls13())).transpose()?.unwrap_or_default();
    let mut peer_addresses = Vec::new();
    for (_, Url { address, .. }) in listening {
        if !peer_addresses.contains(&address) {
            peer_addresses.push(address);
        }
    }
    let client_certificates = client_rules(flags)?;
    let mut unmet_flags = unmet_flags(flags, client_certificates.as_ref());
    Ok(EtcdSetup {
        member,
        peer_addresses,
        peer_certificate: has_tls.then(|| peer_certificate(flags, &suites)).transpose()?,
        ports,
        http_port,
        client_certificates,
        limits: flag_limits(flags)?,
        txn_list_max: txn_list_max(flags)?,
        tokens: token_rules(flags, &mut unmet_flags)?,
        unmet_flags,
        quota_bytes: quota_bytes(flags)?,
        layout,
        foreign,
        forces_new_cluster: flags.has("force-new-cluster"),
        locked_database: Default::default(),
    })
}

fn describe_member(flags: &Flags, peer_urls: Vec<String>) -> Result<EtcdMember, Failure> {
    let client_urls =
        flags.urls("advertise-client-urls", CLIENT_URL)?.into_iter().map(|(text, _)| text).collect();
    let member = EtcdMember { name: member_name(flags).to_owned(), peer_urls, client_urls };
    if member.bytes() > ETCD_MEMBER_BYTES_MAX {
        return Err(invalid(
            "name",
            format!("with the URLs, it has more than {ETCD_MEMBER_BYTES_MAX} bytes"),
        ));
    }
    Ok(member)
}

/// An address that is listed several times has one port.
fn client_ports(flags: &Flags, suites: &CipherSuites) -> Result<BTreeMap<String, Port>, Failure> {
    let mut urls = Vec::new();
    for (name, default) in
        [("listen-client-urls", CLIENT_URL), ("listen-client-http-urls", ""), ("listen-metrics-urls", "")]
    {
        urls.extend(
            flags.urls(name, default)?.into_iter().map(|(_, url)| (url, name == "listen-metrics-urls")),
        );
    }
    let secure = urls
        .iter()
        .any(|(url, _)| url.is_https)
        .then(|| secure_port(flags, suites))
        .transpose()?
        .unwrap_or_default();
    let asks_for_certificates = flags.has("trusted-ca-file") || flags.has("client-cert-auth");
    let mut ports = BTreeMap::new();
    for (Url { is_https, address }, is_for_metrics) in urls {
        let tls = secure.tls.clone().filter(|_| is_https);
        let port =
            ports.entry(address.clone()).or_insert(Port { tls, is_tls_optional: false, is_for_metrics });
        if port.is_for_metrics != is_for_metrics {
            return Err(invalid(
                "listen-metrics-urls",
                format!("{address} is already the address of a client URL"),
            ));
        }
        if port.tls.is_some() != is_https {
            (port.tls, port.is_tls_optional) = (secure.tls.clone(), true);
        }
        if !is_https && !is_for_metrics && asks_for_certificates {
            log::warn!("clients of http://{address} need no certificate");
        }
    }
    Ok(ports)
}
