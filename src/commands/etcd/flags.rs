//! The flags of etcd 3.4 to 3.7, what a node does with each, and their values.

use std::collections::{BTreeMap, BTreeSet};

use vaultdb_kv::etcd_member::Url;

use crate::failure::Failure;

/// Each list has names without the prefix `experimental-`. A `?` marks a flag that needs no value.
pub const OBEYED: &str = "name data-dir config-file listen-client-urls listen-client-http-urls listen-metrics-urls \
    listen-peer-urls advertise-client-urls initial-advertise-peer-urls initial-cluster initial-cluster-state \
    force-new-cluster? cert-file key-file trusted-ca-file client-cert-auth? peer-cert-file peer-key-file \
    peer-trusted-ca-file peer-client-cert-auth? tls-min-version tls-max-version auto-compaction-mode \
    auto-compaction-retention quota-backend-bytes election-timeout heartbeat-interval max-request-bytes max-txn-ops \
    watch-progress-notify-interval log-level host-whitelist wal-dir cipher-suites client-crl-file peer-crl-file \
    client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname peer-skip-client-san-verification? \
    auth-token auth-token-ttl enable-grpc-gateway? max-concurrent-streams max-learners client-cert-allowed-cn \
    warning-apply-duration warning-unary-request-duration feature-gates set-member-localaddr?";

/// The node cannot obey these, but their values decide whether it may take over.
const EXAMINED: &str = "cors enable-v2? enable-v2v3";

/// These flags tune what a node does not have, or ask for what it does anyway.
const IGNORED: &str = "initial-cluster-token snapshot-count snapshot-catchup-entries max-snapshots max-wals \
    initial-election-tick-advance? strict-reconfig-check? pre-vote? initial-corrupt-check? \
    corrupt-check-time compact-hash-check-enabled? compact-hash-check-time compaction-batch-limit \
    compaction-sleep-interval backend-batch-interval backend-batch-limit backend-bbolt-freelist-type \
    bootstrap-defrag-threshold-megabytes enable-lease-checkpoint? enable-lease-checkpoint-persist? \
    txn-mode-write-with-shared-buffer? memory-mlock? stop-grpc-service-on-defrag? \
    downgrade-check-time wait-cluster-ready-timeout \
    grpc-keepalive-min-time grpc-keepalive-interval \
    grpc-keepalive-timeout raft-read-timeout raft-write-timeout socket-reuse-port? socket-reuse-address? \
    unsafe-no-fsync? bcrypt-cost \
    self-signed-cert-validity client-cert-file client-key-file enable-pprof? metrics \
    enable-distributed-tracing? distributed-tracing-address distributed-tracing-service-name \
    distributed-tracing-instance-id distributed-tracing-sampling-rate logger log-format log-outputs log-output \
    log-package-levels debug? enable-log-rotation? log-rotation-config-json v2-deprecation \
    discovery-fallback discovery-dial-timeout discovery-request-timeout discovery-keepalive-time \
    discovery-keepalive-timeout discovery-insecure-transport? discovery-insecure-skip-tls-verify? discovery-cert \
    discovery-key discovery-cacert discovery-user discovery-password proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout \
    proxy-read-timeout next-cluster-version-compatible?";

/// Each with what to do instead.
const REFUSED: [(&str, &str); 4] = [
    ("auto-tls? peer-auto-tls?", "give a certificate and its key"),
    ("peer-client-cert-file peer-client-key-file", "one certificate serves both directions between peers"),
    (
        "discovery discovery-srv discovery-srv-name discovery-proxy discovery-token discovery-endpoints",
        "list the members in --initial-cluster",
    ),
    ("proxy", "clients can use any node"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    Kept,
    Ignored,
    Refused(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub struct Flag {
    pub name: &'static str,
    pub is_switch: bool,
    pub treatment: Treatment,
}

impl Flag {
    pub fn named(name: &str) -> Option<Self> {
        let name = name.strip_prefix("experimental-").unwrap_or(name);
        let refused = REFUSED.map(|(list, advice)| (list, Treatment::Refused(advice)));
        let lists = [(OBEYED, Treatment::Kept), (EXAMINED, Treatment::Kept), (IGNORED, Treatment::Ignored)]
            .into_iter()
            .chain(refused);
        let mut flags = lists.flat_map(|(list, treatment)| {
            let flag = move |word: &'static str| Flag {
                name: word.trim_end_matches('?'),
                is_switch: word.ends_with('?'),
                treatment,
            };
            list.split(' ').map(flag)
        });
        flags.find(|flag| flag.name == name)
    }
}

/// The flags that are kept and have a value. A switch has one only if it is on.
#[derive(Debug, Default)]
pub struct Flags {
    values: BTreeMap<&'static str, String>,
    /// The switches that are turned off, rather than left out.
    off: BTreeSet<&'static str>,
    /// Lines for the log.
    pub notices: Vec<String>,
    /// Each message names a key of the configuration file that etcd may read in another way.
    pub disputed_keys: Vec<String>,
}

impl Flags {
    /// Replaces an earlier value. `place` is how errors name the flag.
    ///
    /// # Errors
    /// If the flag is refused, or a switch has no truth value.
    pub fn set(&mut self, flag: Flag, value: &str, place: &str) -> Result<(), Failure> {
        // Sample files list every flag, with the value that turns it off.
        let is_on = match (flag.is_switch, value) {
            (_, "") => false,
            (true, _) => parse_switch(value)
                .ok_or_else(|| Failure::usage(format!("{place}: it is not true or false")))?,
            (false, _) => !(flag.name == "proxy" && value == "off"),
        };
        if !is_on && !value.is_empty() {
            self.off.insert(flag.name);
        }
        match flag.treatment {
            _ if !is_on => drop(self.values.remove(flag.name)),
            Treatment::Kept => drop(self.values.insert(flag.name, value.to_owned())),
            Treatment::Ignored => {
                self.notices.push(format!("{place} has no effect in VaultDB, and is ignored"))
            }
            Treatment::Refused(advice) => {
                return Err(Failure::usage(format!("{place} is not supported: {advice}")))
            }
        }
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        debug_assert!(Flag::named(name).is_some_and(|flag| flag.treatment == Treatment::Kept), "{name}");
        self.values.get(name).map(String::as_str)
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// For a switch that is on by default.
    pub fn is_turned_off(&self, name: &str) -> bool {
        !self.has(name) && self.off.contains(name)
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        let items = self.get(name).unwrap_or_default().split(',').map(str::trim);
        items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Zero asks for the default, as no value does.
    ///
    /// # Errors
    /// If it is no whole number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, Failure> {
        let parse = |text: &str| {
            whole_number(text).ok_or_else(|| invalid(name, format!("\"{text}\" is not a whole number")))
        };
        Ok(self.get(name).map(parse).transpose()?.filter(|number| *number > 0))
    }

    /// Each as it was given, and parsed.
    ///
    /// # Errors
    /// If one is no URL.
    pub fn urls(&self, name: &str, default: &str) -> Result<Vec<(String, Url)>, Failure> {
        let list = self.get(name).unwrap_or(default);
        let texts = list.split(',').map(str::trim).filter(|_| !list.is_empty());
        texts
            .map(|text| Ok((text.to_owned(), Url::parse(text).map_err(|error| invalid(name, error))?)))
            .collect()
    }
}

/// Also takes the spellings of YAML 1.1: `1_000`, `0x3e8`, the octal `01750`, and `1e+03`, which Helm prints for large numbers.
pub fn whole_number(text: &str) -> Option<u64> {
    let text = text.replace('_', "").to_ascii_lowercase();
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = text.strip_prefix(prefix) {
            return u64::from_str_radix(digits, radix).ok();
        }
    }
    // YAML reads a number such as `089`, which cannot be octal, as decimal.
    if let Some(octal) = text.strip_prefix('0').and_then(|digits| u64::from_str_radix(digits, 8).ok()) {
        return Some(octal);
    }
    let is_whole = |number: &f64| number.fract() == 0.0 && (0.0..u64::MAX as f64).contains(number);
    text.parse().ok().or_else(|| text.parse().ok().filter(is_whole).map(|number| number as u64))
}

/// The spellings of Go, and those of YAML 1.1.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "y" | "on" => Some(true),
        "false" | "f" | "0" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

pub fn invalid(name: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("flag --{name}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::whole_number;

    #[test]
    fn a_whole_number_has_many_spellings() {
        for text in
            ["2147483648", "+2147483648", "2_147_483_648", "2.147483648e+09", "2147483648.0", "0x8000_0000"]
        {
            assert_eq!(whole_number(text), Some(1 << 31), "{text}");
        }
        assert_eq!(["0", "010", "089"].map(whole_number), [Some(0), Some(8), Some(89)]);
        assert_eq!(whole_number("18446744073709551615"), Some(u64::MAX));
        for text in ["", "_", "1.5", "-1", "1e20", "inf", "nan", "2GB", "0x"] {
            assert_eq!(whole_number(text), None, "{text}");
        }
    }
}
