//! `vaultdb lease`.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{json, Value};
use vaultdb_client::{Cluster, Item, Lease};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::LeaseId;
use vaultdb_web::{LeasePage, LeaseView};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{print, print_part, show_duration, show_key, to_json, Output};
use crate::failure::Failure;

/// Most of the time to live is left for finding another node.
const RENEWALS_PER_TTL: u64 = 5;

const EXAMPLE: &str = "Example:
  LEASE=$(vaultdb lease grant 60s)
  vaultdb put services/web-1 10.0.0.7:80 --lease $LEASE";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE, arg_required_else_help = false, mut_args = |flag| flag.global(true))]
pub struct LeaseArgs {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Creates a lease and prints its ID.
    Grant {
        /// For how long it lives without a renewal, such as 60s
        #[arg(value_parser = parse_duration)]
        ttl: Duration,
    },
    /// Lists all leases, each with its first keys.
    #[command(alias = "ls")]
    List,
    /// Shows one lease with its keys.
    Show(LeaseName),
    /// Gives a lease its full time to live again.
    Renew(LeaseName),
    /// Renews a lease repeatedly, until it ends or this command is stopped.
    KeepAlive(LeaseName),
    /// Ends a lease, which deletes its keys and releases its locks.
    Revoke(LeaseName),
}

#[derive(Debug, Args)]
struct LeaseName {
    /// The ID of the lease
    id: LeaseId,
}

impl LeaseArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let output = self.cluster.output;
        let terms = |Lease { id, ttl_ms }| json!({ "lease": id, "ttl_ms": ttl_ms });
        match self.action {
            Action::Grant { ttl } => {
                let lease = cluster.grant_lease(ttl).await?;
                output.print(&lease.id.to_string(), &terms(lease))
            }
            Action::List => list(cluster, output).await,
            Action::Show(LeaseName { id }) => {
                let lease = cluster.lease(id).await?;
                output.print(&format!("{}\n{}", header(), describe(&lease)?), &lease)
            }
            Action::Renew(LeaseName { id }) => {
                let lease = cluster.keep_alive(id).await?.ok_or_else(|| ended(id))?;
                output.print(&format!("renewed for {}", show_duration(lease.ttl_ms)), &terms(lease))
            }
            Action::KeepAlive(LeaseName { id }) => {
                let mut retry_policy = self.cluster.retry_policy();
                loop {
                    let renewed = retry_policy.retry(async || cluster.keep_alive(id).await).await?;
                    let Lease { ttl_ms, .. } = renewed.ok_or_else(|| ended(id))?;
                    tokio::time::sleep(Duration::from_millis(ttl_ms / RENEWALS_PER_TTL)).await;
                }
            }
            Action::Revoke(LeaseName { id }) => match cluster.lease::<Value>(id).await {
                Err(error) if error.code() == Some("lease_not_found") => {
                    output.print("the lease did not exist", &json!({ "revoked": false }))
                }
                found => {
                    found?;
                    cluster.revoke_lease(id).await?;
                    output.print(&format!("{id} is revoked"), &json!({ "revoked": true }))
                }
            },
        }
    }
}

fn ended(id: LeaseId) -> Failure {
    Failure::Other(format!(
        "the lease {id} has ended, or never existed: get a new one with `vaultdb lease grant`"
    ))
}

async fn list(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let mut page: LeasePage<Value> = cluster.leases(None).await?;
    let (head, tail) = match output {
        Output::Text => (header() + "\n", ""),
        Output::Json => ("{\"leases\":[".to_owned(), "]}\n"),
    };
    print(head)?;
    let mut separator = "";
    loop {
        let parts = page.leases.iter().map(|lease| match output {
            Output::Text => Ok(describe(lease)? + "\n"),
            Output::Json => Ok(std::mem::replace(&mut separator, ",").to_owned() + &to_json(lease)),
        });
        if !print_part(parts.collect::<Result<String, Failure>>()?)? || page.next.is_none() {
            return print(tail);
        }
        page = cluster.leases(page.next).await?;
    }
}

fn header() -> String {
    row(["ID", "TTL", "LEFT", "OWNER", "KEYS"])
}

/// The widths are fixed, because the rows come page by page.
fn row([id, ttl, left, owner, keys]: [&str; 5]) -> String {
    format!("{id:16}  {ttl:8}  {left:8}  {owner:12}  {keys}")
}

fn describe(lease: &Value) -> Result<String, Failure> {
    let LeaseView { lease, ttl_ms, remaining_ms, owner, keys, more_keys, .. } =
        LeaseView::<Item>::deserialize(lease)
            .map_err(|error| Failure::Other(format!("the response is not a lease: {error}")))?;
    let keys: Vec<_> =
        keys.iter().map(|item| show_key(&item.key)).chain(more_keys.then(|| "…".into())).collect();
    Ok(row([
        &lease.to_string(),
        &show_duration(ttl_ms),
        &show_duration(remaining_ms),
        &show_key(owner.as_deref().unwrap_or("-").as_bytes()),
        &if keys.is_empty() { "-".to_owned() } else { keys.join(", ") },
    ]))
}
