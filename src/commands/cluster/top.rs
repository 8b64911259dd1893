//! `vaultdb top`.

use std::iter::once;

use clap::Args;
use vaultdb_client::{CallerLoad, Cluster};
use vaultdb_kv::units::show_size;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{remark, show_key, show_time};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct TopArgs {
    /// Show the latest slow requests, and where their time went
    #[arg(long)]
    slow: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl TopArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let missing_nodes = if self.slow {
            let slow = cluster.slow_requests().await?;
            let lines = slow
                .requests
                .iter()
                .map(|request| format!("{} {} {request}", show_time(request.time_ms), request.node));
            let none = slow.requests.is_empty().then(|| "no slow requests".to_owned());
            self.cluster.output.print_lines(lines.chain(none), &slow)?;
            slow.missing_nodes
        } else {
            let busiest = cluster.top().await?;
            let head = ["COST/S", "REQUESTS/S", "DELAYED/S", "REFUSED/S", "CONNECTIONS", "CALLER"]
                .map(str::to_owned);
            self.cluster
                .output
                .print_lines(once(columns(head)).chain(busiest.callers.iter().map(row)), &busiest)?;
            busiest.missing_nodes
        };
        if !missing_nodes.is_empty() {
            remark(&format!("no report from {}", missing_nodes.join(", ")));
        }
        Ok(())
    }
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
