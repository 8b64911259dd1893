//! etcd's flags for tokens, and the other flags and feature gates that decide who gets in or whether peers connect.
//!
//! Invariant: such a flag is obeyed, or listed as *unmet*. An unmet flag stops a takeover. It stops any other start only
//! if it is *doubtful*: it may let in somebody whom it seems to keep out.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use vaultdb_actors::SessionTtl;
use vaultdb_edge::{CertificateRules, EtcdKey, JwtVerifier};
use vaultdb_kv::units::parse_duration;
use vaultdb_tls::{check_revocation_list, CipherSuites};

use super::certificates::idle_flags;
use super::flags::{invalid, parse_switch, Flags};
use crate::etcd_mode::TokenRules;
use crate::failure::Failure;

const LOCAL_ADDRESS_GATE: &str = "SetMemberLocalAddr";
/// This gate is the default of all gates in the stage alpha, which include [`LOCAL_ADDRESS_GATE`].
const ALPHA_GATES: &str = "AllAlpha";
/// These gates tune what a node does not have, or ask for what it does anyway.
const IGNORED_GATES: [&str; 9] = [
    "AllBeta",
    "CompactHashCheck",
    "FastLeaseKeepAlive",
    "InitialCorruptCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "PriorityRequest",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

/// etcd accepts such JWTs, and VaultDB does not. A rehearsal cannot see whether any client has one.
pub const JWT_DIFFERENCES: [&str; 5] = [
    "a JWT of more than 16 KiB is refused",
    "a JWT needs exactly the revision of `etcdctl auth status`, also for writes and leases",
    "a JWT has expired if its `exp` is 0",
    "a JWT is refused if its JSON is not valid Unicode, or is nested 128 levels deep",
    "a JWT that expires ends its streams",
];

/// Adds the flag to `unmet` if its JWTs cannot be verified.
pub fn token_rules(flags: &Flags, unmet: &mut Vec<Failure>) -> Result<TokenRules, Failure> {
    let options = flags.list("auth-token");
    let option = |name: &str| {
        let value = options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
        value.filter(|value| !value.is_empty())
    };
    match options.first().map_or("simple", String::as_str) {
        "simple" => {
            let ttl = flags.number("auth-token-ttl")?.map_or(SessionTtl::DEFAULT, Duration::from_secs);
            Ok(TokenRules {
                session_ttl: SessionTtl::AfterLastUse(ttl),
                jwt: None,
                concern: None,
                refuses_passwords: false,
            })
        }
        "jwt" => {
            let ttl = option("ttl").map_or(Ok(SessionTtl::DEFAULT), parse_duration);
            let session_ttl = SessionTtl::AfterSignIn(ttl.map_err(|reason| invalid("auth-token", reason))?);
            let key = EtcdKey {
                method: option("sign-method").unwrap_or_default(),
                public: option("pub-key").map(Path::new),
                private: option("priv-key").map(Path::new),
            };
            let jwt = JwtVerifier::of_etcd(key);
            if let Err(reason) = &jwt {
                let advice = "use another key, or `simple` if all clients have passwords or certificates";
                unmet.push(invalid("auth-token", format!("no JWT would be accepted: {reason}; {advice}")));
            }
            let concern = jwt.as_ref().err().map(|reason| {
                format!("flag --auth-token: {reason}; refusing all JWTs until you correct that and restart the member")
            });
            let refuses_passwords = key.public.is_some() && key.private.is_none();
            Ok(TokenRules { session_ttl, jwt: jwt.ok(), concern, refuses_passwords })
        }
        other => Err(invalid("auth-token", format!("\"{other}\" is not simple or jwt"))),
    }
}

/// Returns the address from which to call peers. As in etcd, it is the first advertised IP address that other machines can reach.
pub fn source_ip(flags: &Flags) -> Option<IpAddr> {
    let by_gate = gate(flags, LOCAL_ADDRESS_GATE).or_else(|| gate(flags, ALPHA_GATES));
    if !by_gate.unwrap_or(flags.has("set-member-localaddr")) {
        return None;
    }
    let urls = flags.urls("initial-advertise-peer-urls", "").ok()?;
    let addresses = urls.into_iter().filter_map(|(_, url)| url.address.parse::<SocketAddr>().ok());
    addresses.map(|address| address.ip()).find(|ip| !ip.is_loopback() && !ip.is_unspecified())
}

/// Lists the unmet flags other than `--auth-token`, and logs the gates that have no effect.
pub fn unmet_flags(flags: &Flags, clients: Option<&CertificateRules>) -> Vec<Failure> {
    let mut unmet = unmet_by_tls(flags, clients);
    unmet.extend(doubtful_flags(flags));
    for name in ["enable-v2", "enable-v2v3"].into_iter().filter(|name| flags.has(name)) {
        unmet.push(invalid(
            name,
            "VaultDB has no v2 API, and does not keep its keys: remove the flag if no client uses them",
        ));
    }
    for item in flags.list("feature-gates") {
        match parse_gate(&item) {
            Some((LOCAL_ADDRESS_GATE | ALPHA_GATES, _)) => {}
            Some((name, _)) if IGNORED_GATES.contains(&name) => {
                log::warn!("flag --feature-gates: {name} has no effect in VaultDB, and is ignored");
            }
            _ => unmet.push(invalid(
                "feature-gates",
                format!("\"{item}\" is unknown: remove it if you can do without it"),
            )),
        }
    }
    // `*` is etcd's default, so it does not show that a browser needs access.
    if flags.list("cors").iter().any(|origin| origin != "*") {
        unmet.push(invalid(
            "cors",
            "pages of other origins cannot call VaultDB: remove the flag if none needs to",
        ));
    }
    unmet
}

pub fn doubtful_flags(flags: &Flags) -> Vec<Failure> {
    flags.disputed_keys.iter().cloned().map(Failure::usage).chain(idle_flags(flags)).collect()
}

/// Lists the limits of VaultDB's TLS that would lock out clients whom etcd accepts.
fn unmet_by_tls(flags: &Flags, clients: Option<&CertificateRules>) -> Vec<Failure> {
    let mut unmet = Vec::new();
    let names = flags.list("cipher-suites");
    let kept = CipherSuites::default().with_tls12_only_by(&names);
    if names.iter().any(|name| !kept.has(name))
        && !kept.serve_tls12_with(flags.get("key-file").map(Path::new))
    {
        let reason = "none is supported with this key, so no client with TLS 1.2 could connect: add one with ECDHE and AES-GCM";
        unmet.push(invalid("cipher-suites", reason));
    }
    let Some(CertificateRules { trust, restrictions, .. }) = clients else { return unmet };
    if trust.has_weak_authority() {
        unmet.push(invalid(
            "trusted-ca-file",
            "a CA has an RSA key of less than 2048 bits or a P-224 key, so its clients could not connect",
        ));
    }
    if let Some(Err(error)) = restrictions.revocation_list.as_deref().map(check_revocation_list) {
        unmet.push(invalid("client-crl-file", format!("no client could connect: {error}")));
    }
    unmet
}

/// Returns whether a feature gate is on, if the flag names it. Its last value counts.
fn gate(flags: &Flags, wanted: &str) -> Option<bool> {
    let items = flags.list("feature-gates");
    items
        .iter()
        .rev()
        .filter_map(|item| parse_gate(item))
        .find_map(|(name, is_on)| (name == wanted).then_some(is_on))
}

fn parse_gate(item: &str) -> Option<(&str, bool)> {
    let (name, value) = item.split_once('=')?;
    Some((name.trim(), parse_switch(value.trim())?))
}
