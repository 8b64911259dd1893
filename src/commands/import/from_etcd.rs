//! Copies the keys of a running etcd, page by page.
//!
//! Invariant: all pages are read at the revision of the first one.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use clap::Args;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::json;
use vaultdb_client::Cluster;
use vaultdb_kv::{Key, KeyBounds, Revision, Value};

use super::etcd_gateway::{Gateway, GatewayError};
use super::record::Record;
use super::upload::{stopped_after, upload, Counts, CHUNK_BYTES_MAX, CHUNK_RECORDS_MAX};
use crate::commands::etcd_access::EtcdAccess;
use crate::commands::output::{remark, Output};
use crate::commands::progress;
use crate::failure::Failure;

/// Of a key that an error names.
const QUOTED_BYTES_MAX: usize = 200;
/// As the start of a range, the smallest key. As its end, no end.
const UNBOUNDED: &[u8] = &[0];

#[derive(Debug, Args)]
#[group(
    args = ["from_etcd", "prefix", "with_leased", "etcd_ca", "etcd_user"],
    requires = "from_etcd",
    conflicts_with_all = ["file", "restart", "dry_run", "FormatArgs"]
)]
pub struct EtcdArgs {
    /// Copy from the running etcd that has this client URL
    #[arg(long, value_name = "URL")]
    pub from_etcd: Option<String>,
    /// etcd: copy only the keys that begin with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// etcd: also copy keys that have a lease; they will never expire
    #[arg(long)]
    with_leased: bool,
    #[command(flatten)]
    access: EtcdAccess,
}

impl EtcdArgs {
    pub async fn import(&self, url: &str, cluster: &Cluster, output: Output) -> Result<(), Failure> {
        let gateway = Gateway::new(url, &self.access).map_err(Failure::usage)?;
        let rest = KeyBounds::prefix(self.prefix.as_deref().unwrap_or_default().as_bytes());
        let mut pages = Pages { gateway, rest, revision: 0, limit: 1 };
        let copied = self.copy(&mut pages, cluster).await;
        let Counts { imported, skipped } =
            copied.map_err(|error| Failure::Other(format!("{url}: {error}")))?;
        if skipped > 0 {
            remark(&format!("keys with a lease were skipped: {skipped} (--with-leased copies them)"));
        }
        let (keys, revision) = (if imported == 1 { "key" } else { "keys" }, pages.revision);
        output.print(
            &format!("imported {imported} {keys} from revision {revision} of etcd"),
            &json!({ "imported": imported, "skipped": skipped, "etcd_revision": revision }),
        )
    }

    async fn copy(&self, pages: &mut Pages, cluster: &Cluster) -> Result<Counts, String> {
        let (progress, mut counts) = (progress::of_keys("importing"), Counts::default());
        loop {
            let done = counts.imported;
            let stopped = |error: String| stopped_after(done, error);
            let page = pages.read().await.map_err(|error| stopped(error.to_string()))?;
            let (wanted, skipped): (Vec<_>, Vec<_>) =
                page.kvs.into_iter().partition(|pair| self.with_leased || pair.lease == 0);
            let chunk = wanted.into_iter().zip(done + 1..).map(|(pair, number)| pair.into_record(number));
            let chunk = chunk.collect::<Result<Vec<_>, _>>().map_err(stopped)?;
            upload(cluster, &chunk).await.map_err(|failed| {
                let key = quote(failed.first.key.as_bytes());
                format!("{key}: {}. {done} keys were imported, and possibly more", failed.cause)
            })?;
            counts.imported += chunk.len() as u64;
            counts.skipped += skipped.len() as u64;
            progress.set_position(counts.imported);
            if !page.more {
                return Ok(counts);
            }
        }
    }
}

struct Pages {
    gateway: Gateway,
    rest: KeyBounds,
    /// 0 before the first page, which etcd reads as its current revision.
    revision: Revision,
    /// etcd limits a page by keys, not by bytes. So this follows the size of the last page.
    limit: usize,
}

impl Pages {
    async fn read(&mut self) -> Result<Page, GatewayError> {
        let page = match self.request().await {
            Err(GatewayError::TooLong) => {
                self.limit = 1;
                self.request().await?
            }
            result => result?,
        };
        if self.revision == 0 {
            self.revision = page.header.revision.unsigned_abs();
        }
        match page.kvs.last() {
            Some(last) if self.rest.contains(&last.key) => self.rest.lower = [&last.key[..], &[0]].concat(),
            None if !page.more => {}
            _ => return Err(GatewayError::Other("a page does not continue the one before".into())),
        }
        let bytes: usize = page.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        let limit = if bytes < CHUNK_BYTES_MAX { self.limit * 2 } else { self.limit / 2 };
        self.limit = limit.clamp(1, CHUNK_RECORDS_MAX);
        Ok(page)
    }

    async fn request(&mut self) -> Result<Page, GatewayError> {
        let range = json!({
            "key": STANDARD.encode(self.rest.lower.as_slice().max(UNBOUNDED)),
            "range_end": STANDARD.encode(self.rest.upper.as_deref().unwrap_or(UNBOUNDED)),
            "revision": self.revision.to_string(),
            "limit": self.limit,
        });
        self.gateway.call("/v3/kv/range", &range).await
    }
}

#[derive(Deserialize)]
struct Page {
    header: Header,
    #[serde(default)]
    kvs: Vec<Pair>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct Header {
    #[serde(deserialize_with = "from_digits")]
    revision: i64,
}

#[derive(Deserialize)]
struct Pair {
    #[serde(deserialize_with = "from_base64")]
    key: Value,
    #[serde(default, deserialize_with = "from_base64")]
    value: Value,
    #[serde(default, deserialize_with = "from_digits")]
    lease: i64,
}

impl Pair {
    fn into_record(self, number: u64) -> Result<Record, String> {
        let key = Key::new(self.key.clone()).map_err(|error| format!("{}: {error}", quote(&self.key)))?;
        Ok(Record { line: number, key, value: self.value, is_leased: self.lease != 0 })
    }
}

fn quote(key: &[u8]) -> String {
    let cut = if key.len() > QUOTED_BYTES_MAX { "…" } else { "" };
    format!("key \"{}{cut}\"", key[..key.len().min(QUOTED_BYTES_MAX)].escape_ascii())
}

fn from_digits<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map(Value::from).map_err(D::Error::custom)
}
