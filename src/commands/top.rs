//! `vaultdb top`.

use vaultdb_client::{CallerLoad, Cluster};
use vaultdb_kv::units::show_size;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{remark, show_key};
use crate::failure::Failure;

pub async fn top(cluster: &Cluster, args: ClusterArgs) -> Result<(), Failure> {
    let busiest = cluster.top().await?;
    let mut lines = vec![columns(
        ["COST/S", "REQUESTS/S", "DELAYED/S", "REFUSED/S", "CONNECTIONS", "CALLER"].map(str::to_owned),
    )];
    lines.extend(busiest.callers.iter().map(row));
    args.output.print(&lines.join("\n"), &busiest)?;
    if !busiest.missing_nodes.is_empty() {
        remark(&format!("no report from {}", busiest.missing_nodes.join(", ")));
    }
    Ok(())
}

fn row(load: &CallerLoad) -> String {
    let [requests, delayed, refused] =
        [load.requests_per_s, load.delayed_per_s, load.refused_per_s].map(|rate| format!("{rate:.1}"));
    columns([
        show_size(load.cost_per_s as u64),
        requests,
        delayed,
        refused,
        load.connections.to_string(),
        show_key(load.name.as_bytes()),
    ])
}

fn columns([cost, requests, delayed, refused, connections, name]: [String; 6]) -> String {
    format!("{cost:>10} {requests:>11} {delayed:>10} {refused:>10} {connections:>12}  {name}")
}
