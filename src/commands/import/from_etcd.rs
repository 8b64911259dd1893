//! Copies the keys that a running etcd has at one revision, page by page.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde_json::json;
use vaultdb_client::Cluster;
use vaultdb_etcd::EtcdRange;
use vaultdb_kv::follow::Credentials;
use vaultdb_kv::{Key, KeyBounds, Value, Versioned};

use super::flags::prefix_parser;
use super::record::Record;
use super::upload::{stopped_after, upload, Counts};
use crate::commands::etcd_access::EtcdAccess;
use crate::commands::output::{remark, Output};
use crate::commands::progress;
use crate::commands::target::Target;
use crate::failure::Failure;

/// An error shows this much of a key.
const QUOTED_BYTES_MAX: usize = 200;

#[derive(Debug, Args)]
#[group(
    args = ["from_etcd", "prefix", "with_leased", "etcd_ca", "etcd_user"],
    requires = "from_etcd",
    conflicts_with_all = ["file", "dry_run", "FormatArgs"]
)]
pub struct EtcdArgs {
    /// Copy from the running etcd that has this client URL
    #[arg(long, value_name = "URL")]
    pub from_etcd: Option<String>,
    /// etcd: copy only the keys that begin with this (see also --add-prefix)
    #[arg(long, value_parser = prefix_parser())]
    prefix: Option<OsString>,
    /// etcd: also copy keys that have a lease; they will never expire
    #[arg(long)]
    with_leased: bool,
    #[command(flatten)]
    access: EtcdAccess,
}

impl EtcdArgs {
    pub async fn import(
        &self,
        url: &str,
        added_prefix: &[u8],
        cluster: &Cluster,
        output: Output,
    ) -> Result<(), Failure> {
        let credentials = self.check_flags(url).map_err(Failure::usage)?;
        let bounds = KeyBounds::prefix(self.prefix.as_deref().unwrap_or_default().as_bytes());
        let failed = |error: String| Failure::Other(format!("{url}: {error}"));
        let opened = EtcdRange::open(url, &credentials, bounds).await;
        let mut range = opened.map_err(|error| {
            failed(format!(
                "{}. Check that etcd runs at this URL, and the --etcd-* flags",
                stopped_after(0, error)
            ))
        })?;
        let Counts { imported, skipped } =
            self.copy(&mut range, added_prefix, cluster).await.map_err(failed)?;
        if skipped > 0 {
            remark(&format!("keys with a lease were skipped: {skipped} (--with-leased copies them)"));
        }
        let keys = if imported == 1 { "key" } else { "keys" };
        output.print(
            &format!("imported {imported} {keys} from revision {} of etcd", range.revision),
            &json!({ "imported": imported, "skipped": skipped, "etcd_revision": range.revision }),
        )
    }

    /// An error is one sentence that names the flag or the file.
    fn check_flags(&self, url: &str) -> Result<Credentials, String> {
        let is_tls = self.access.is_tls();
        if url.starts_with("https://") && !is_tls {
            return Err("flag --from-etcd: for https, give --etcd-ca".into());
        }
        let target = Target::from_url(url, is_tls).map_err(|error| format!("flag --from-etcd: {error}"))?;
        if target.path != "/" {
            return Err("flag --from-etcd: give one URL, without a path; --prefix selects keys".into());
        }
        let credentials = self.access.credentials()?;
        EtcdRange::check(url, &credentials)?;
        Ok(credentials)
    }

    async fn copy(
        &self,
        range: &mut EtcdRange,
        added_prefix: &[u8],
        cluster: &Cluster,
    ) -> Result<Counts, String> {
        let progress = progress::of_keys("importing");
        let mut counts = Counts::default();
        loop {
            let done = counts.imported;
            let stopped = |error: String| stopped_after(done, error);
            let Some(page) = range.next_page().await.map_err(stopped)? else { return Ok(counts) };
            let (wanted, skipped): (Vec<_>, Vec<_>) =
                page.records.into_iter().partition(|(_, stored)| self.with_leased || stored.lease.is_none());
            let chunk = wanted
                .into_iter()
                .zip(done + 1..)
                .map(|((key, stored), number)| record(added_prefix, key, stored, number));
            let chunk = chunk.collect::<Result<Vec<_>, _>>().map_err(stopped)?;
            upload(cluster, &chunk).await.map_err(|failed| {
                let key = quote(failed.first.key.as_bytes());
                format!("{key}: {}. {}", failed.cause, failed.outlook(done))
            })?;
            counts.imported += chunk.len() as u64;
            counts.skipped += skipped.len() as u64;
            progress.set_position(counts.imported);
        }
    }
}

fn record(prefix: &[u8], key: Value, stored: Versioned, number: u64) -> Result<Record, String> {
    let key = Key::new([prefix, &key].concat()).map_err(|error| format!("{}: {error}", quote(&key)))?;
    Ok(Record { line: number, key, value: stored.value, is_leased: stored.lease.is_some() })
}

fn quote(key: &[u8]) -> String {
    let cut = if key.len() > QUOTED_BYTES_MAX { "…" } else { "" };
    format!("key \"{}{cut}\"", key[..key.len().min(QUOTED_BYTES_MAX)].escape_ascii())
}
