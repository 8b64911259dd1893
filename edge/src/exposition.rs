//! The Prometheus text format, version 0.0.4.

use std::fmt::{Display, Write};
use std::time::{Duration, Instant};

use vaultdb_actors::tokens::{self, TokenCheck};
use vaultdb_actors::{quotas, BackupStatus, WorkerHandle};
use vaultdb_kv::{unix_ms, HistogramSnapshot, KeyBounds, Need};

use crate::caller::Caller;

pub const MEDIA: &str = "text/plain; version=0.0.4; charset=utf-8";
/// A scrape waits this long for the leader or for the store.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Each token is a series of its own, so their number is limited.
const EXPIRING_TOKENS_MAX: usize = 100;

#[derive(Default)]
pub struct Page {
    pub text: String,
}

/// In etcd mode, etcd's page has these, too.
pub fn write_backup(page: &mut Page, backup: &BackupStatus) {
    let help = "Age of the newest restorable moment. Without one, the time since the node started.";
    page.gauge("vaultdb_backup_age_seconds", help, Seconds(backup.age.as_micros() as u64));
    if let Some(revision) = backup.revision {
        page.gauge("vaultdb_backup_revision", "Newest revision that can be restored.", revision);
    }
}

/// The series of one metric.
pub struct Family<'p> {
    text: &'p mut String,
    name: &'static str,
}

/// A store that is slow or damaged must not delay the other metrics, so these are left out then.
pub async fn write_quotas(page: &mut Page, node: &WorkerHandle, caller: &Caller) {
    let deadline = Instant::now() + TIMEOUT;
    let mut measured = quotas::measure(node, |_| true, deadline).await.unwrap_or_default();
    // This metric names no prefix, so an alert also works with the grant `monitor`.
    if let Some(fullest) = measured.iter().map(quotas::QuotaStatus::used_ratio).reduce(f64::max) {
        page.gauge("vaultdb_quota_fullest_ratio", "Used share of the fullest quota.", fullest);
    }
    measured.retain(|status| caller.may_see_quota(&KeyBounds::prefix(status.prefix.as_bytes())));
    let mut write = |name, help, value: fn(&quotas::QuotaStatus) -> Option<u64>| {
        let mut values =
            measured.iter().filter_map(|status| Some((&status.prefix, value(status)?))).peekable();
        if values.peek().is_some() {
            let mut family = page.family(name, "gauge", help);
            values.for_each(|(prefix, value)| family.value(&[("prefix", prefix)], value));
        }
    };
    write("vaultdb_quota_used_bytes", "Size of the keys and values under a quota.", |status| {
        Some(status.bytes)
    });
    write("vaultdb_quota_limit_bytes", "Size that a quota allows.", |status| status.quota.bytes_max);
    write("vaultdb_quota_used_keys", "Keys under a quota.", |status| Some(status.keys));
    write("vaultdb_quota_limit_keys", "Keys that a quota allows.", |status| status.quota.keys_max);
}

/// Identifies the caller of public metrics, which have not asked who calls. An unknown caller sees no prefix and no name of a token.
pub async fn identified(node: &WorkerHandle, mut caller: Caller) -> Caller {
    if caller.is_anonymous() {
        drop(caller.identify(node, TokenCheck::BestEffort, Instant::now() + TIMEOUT).await);
    }
    caller
}

/// Writes the expiry of the valid tokens that expire first. Join tokens are left out, because they are meant to expire.
pub fn write_tokens(page: &mut Page, node: &WorkerHandle, caller: &Caller) {
    let (tokens, now_ms) = (tokens::known(node).list(), unix_ms());
    let valid = tokens.iter().filter(|token| token.is_valid(now_ms) && !token.grants.join);
    let mut expiries = Vec::from_iter(valid.filter_map(|token| Some((token.expires_ms?, &token.name))));
    if expiries.is_empty() || !caller.may(&Need::Monitor) {
        return;
    }
    expiries.sort_unstable();
    let mut family =
        page.family("vaultdb_token_expiry_timestamp_seconds", "gauge", "Unix time at which a token expires.");
    for (expires_ms, name) in expiries.into_iter().take(EXPIRING_TOKENS_MAX) {
        family.value(&[("token", name)], expires_ms / 1_000);
    }
}

impl Page {
    pub fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "gauge", help).value(&[], value);
    }

    pub fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "counter", help).value(&[], value);
    }

    pub fn family(&mut self, name: &'static str, kind: &str, help: &str) -> Family<'_> {
        push(&mut self.text, format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        Family { text: &mut self.text, name }
    }
}

impl Family<'_> {
    pub fn value(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.series("", labels, value);
    }

    fn series(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        push(self.text, format_args!("{}{suffix}", self.name));
        for (index, (label, text)) in labels.iter().enumerate() {
            let before = if index == 0 { '{' } else { ',' };
            push(self.text, format_args!("{before}{label}=\"{}\"", LabelText(text)));
        }
        let end = if labels.is_empty() { "" } else { "}" };
        push(self.text, format_args!("{end} {value}\n"));
    }

    pub fn histogram(&mut self, labels: &[(&str, &str)], times: &HistogramSnapshot) {
        let mut cumulative = 0;
        let bounds = times.bounds_us.iter().map(|us| Seconds(*us).to_string()).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(&times.counts) {
            cumulative += count;
            let labels: Vec<_> = labels.iter().copied().chain([("le", bound.as_str())]).collect();
            self.series("_bucket", &labels, cumulative);
        }
        self.series("_sum", labels, Seconds(times.sum.as_micros() as u64));
        self.series("_count", labels, cumulative);
    }
}

fn push(text: &mut String, piece: std::fmt::Arguments<'_>) {
    text.write_fmt(piece).expect("writing to a string cannot fail");
}

/// Microseconds, displayed as seconds without rounding.
pub struct Seconds(pub u64);

impl Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (whole, micros) = (self.0 / 1_000_000, self.0 % 1_000_000);
        if micros == 0 {
            return write!(f, "{whole}");
        }
        let fraction = format!("{micros:06}");
        write!(f, "{whole}.{}", fraction.trim_end_matches('0'))
    }
}

/// A label's value, escaped.
struct LabelText<'a>(&'a str);

impl Display for LabelText<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let escaped = self.0.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        f.write_str(&escaped)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use vaultdb_kv::Histogram;

    use super::*;

    #[test]
    fn numbers_and_labels() {
        assert_eq!(Seconds(50).to_string(), "0.00005");
        assert_eq!(Seconds(2_500_000).to_string(), "2.5");
        assert_eq!(Seconds(60_000_000).to_string(), "60");
        let mut page = Page::default();
        page.family("x", "gauge", "Help.").value(&[("a", "q\"\\\n"), ("b", "2")], 7);
        assert_eq!(page.text, "# HELP x Help.\n# TYPE x gauge\nx{a=\"q\\\"\\\\\\n\",b=\"2\"} 7\n");
    }

    /// Buckets are cumulative, the last one and the count include everything, and the sum is in seconds.
    #[test]
    fn histograms() {
        let times = Histogram::new(&[100, 2_500]);
        for us in [100, 101, 2_500, 3_000_000] {
            times.record(Duration::from_micros(us));
        }
        let mut page = Page::default();
        page.family("x_seconds", "histogram", "Help.").histogram(&[("stage", "s")], &times.snapshot());
        let expected = "# HELP x_seconds Help.\n# TYPE x_seconds histogram\n\
                        x_seconds_bucket{stage=\"s\",le=\"0.0001\"} 1\n\
                        x_seconds_bucket{stage=\"s\",le=\"0.0025\"} 3\n\
                        x_seconds_bucket{stage=\"s\",le=\"+Inf\"} 4\n\
                        x_seconds_sum{stage=\"s\"} 3.002701\n\
                        x_seconds_count{stage=\"s\"} 4\n";
        assert_eq!(page.text, expected);
    }
}
