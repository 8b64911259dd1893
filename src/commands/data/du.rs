//! `vaultdb du`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::Args;
use vaultdb_client::{Cluster, Usage, UsageAmount, UsageOrder, UsageQuery};
use vaultdb_kv::units::{parse_duration, show_size};

use crate::commands::client_args::ClusterArgs;
use crate::commands::cluster::quota;
use crate::commands::output::{count_keys, show_key};
use crate::commands::prefix::PrefixArgs;
use crate::failure::Failure;

/// Shows keys, bytes and recent writes for each key or folder below the prefix, largest first.
#[derive(Debug, Args)]
pub struct DuArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// What "largest" means: bytes, keys or writes
    #[arg(long, value_name = "COLUMN", default_value = "bytes")]
    sort: UsageOrder,
    /// The maximum number of entries to list; at most 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    /// What ends a folder; '' lists single keys
    #[arg(long, value_name = "TEXT", default_value = "/")]
    separator: OsString,
    /// How far back writes are counted
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    window: Duration,
    /// Read as many keys as it takes to make all sizes exact
    #[arg(long)]
    exact: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl DuArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let Self { prefix, sort, limit, separator, window, exact, cluster: args } = self;
        let (prefix, separator) = (prefix.or_all()?.to_vec().into(), separator.into_vec().into());
        let query = UsageQuery { prefix, separator, sort, limit, window, exact };
        let usage = cluster.usage(&query).await?;
        let mut text = describe(&usage, window);
        // The sizes are of use without the quotas.
        let mut quotas = cluster.quotas().list().await.unwrap_or_default().quotas;
        quotas.retain(|quota| {
            quota.prefix.as_bytes().starts_with(&query.prefix)
                || query.prefix.starts_with(quota.prefix.as_bytes())
        });
        if !quotas.is_empty() {
            text += &format!("\n\n{}", quota::describe(&quotas));
        }
        args.output.print(&text, &usage)
    }
}

fn describe(usage: &Usage, window: Duration) -> String {
    let Usage { total, parts, rest, unread, window_ms, .. } = usage;
    let mut lines = vec![columns("BYTES", "KEYS", "WRITES", "PATH")];
    lines.extend(parts.iter().map(|part| row(part.amount, part.exact, &show_key(&part.key))));
    if rest.keys > 0 || rest.writes > 0 {
        lines.push(row(*rest, total.exact, "(others)"));
    }
    lines.push(row(total.amount, total.exact, "(total)"));
    let reason = match u128::from(*window_ms) < window.as_millis() {
        true => " Earlier ones are no longer in the history, or too many to count.",
        false => "",
    };
    lines.push(format!("\nWrites are those of the last {}.{reason}", show_window(*window_ms)));
    if unread.keys > 0 {
        let (keys, size) = (count_keys(unread.keys), show_size(unread.bytes));
        lines.push(format!(
            "Of the others, {keys} with {size} were only added up, and may have larger entries."
        ));
    }
    if unread.keys > 0 || !total.exact {
        lines.push("A + means \"at least\". --exact reads all keys.".into());
    }
    lines.join("\n")
}

fn row(UsageAmount { keys, bytes, writes }: UsageAmount, is_exact: bool, name: &str) -> String {
    let more = if is_exact { "" } else { "+" };
    columns(&format!("{}{more}", show_size(bytes)), &format!("{keys}{more}"), &writes.to_string(), name)
}

fn columns(bytes: &str, keys: &str, writes: &str, name: &str) -> String {
    format!("{bytes:>11} {keys:>10} {writes:>7}  {name}")
}

fn show_window(ms: u64) -> String {
    let seconds = ms / 1_000;
    let units = [(seconds / 3_600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let shown = units.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}"));
    match seconds {
        0 => format!("{ms}ms"),
        _ => shown.collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_says_what_is_left_out() {
        let usage = json!({
            "revision": 9,
            "total": {"keys": 30, "bytes": 4096, "writes": 7, "exact": true},
            "parts": [{"key": "a\n/", "folder": true, "keys": 10, "bytes": 3072, "writes": 2, "exact": false}],
            "rest": {"keys": 20, "bytes": 1024, "writes": 5},
            "unread": {"keys": 15, "bytes": 600},
            "window_ms": 61_500,
        });
        let text = describe(&serde_json::from_value(usage).expect("valid"), Duration::from_secs(600));
        let expected = [
            "      BYTES       KEYS  WRITES  PATH",
            "   3.0 KiB+        10+       2  \"a\\n/\"",
            "    1.0 KiB         20       5  (others)",
            "    4.0 KiB         30       7  (total)",
            "",
            "Writes are those of the last 1m1s. Earlier ones are no longer in the history, or too many to count.",
            "Of the others, 15 keys with 600 B were only added up, and may have larger entries.",
            "A + means \"at least\". --exact reads all keys.",
        ];
        assert_eq!(Vec::from_iter(text.lines()), expected);
    }
}
