//! `vaultdb status` and `vaultdb members`: one node's view of the cluster. Both work without a quorum, and with any token.

use std::io;

use anstream::adapter::strip_str;
use anstream::{AutoStream, ColorChoice};
use clap::builder::styling::AnsiColor;
use serde::Deserialize;
use serde_json::{json, Value};
use vaultdb_client::Cluster;
use vaultdb_kv::units::show_size;
use vaultdb_kv::{Health, MemberRole, Revision};

use crate::commands::output::Output;
use crate::failure::Failure;

/// The parts of `GET /status` that are shown as text.
#[derive(Deserialize)]
struct View {
    node: Node,
    cluster: Membership,
    store: Store,
    health: NodeHealth,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    haddr: String,
    state: String,
    version: String,
}

#[derive(Deserialize)]
struct Membership {
    leader: Option<String>,
    term: u64,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    name: String,
    haddr: String,
    raddr: String,
    role: MemberRole,
    reachable: bool,
}

#[derive(Deserialize)]
struct Store {
    revision: Revision,
    keys_estimate: u64,
    disk_bytes: u64,
}

#[derive(Deserialize)]
struct NodeHealth {
    state: Health,
    components: Vec<Component>,
}

#[derive(Deserialize)]
struct Component {
    name: String,
    state: Health,
    reason: Option<String>,
}

pub async fn status(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let status: Value = cluster.status().await?;
    output.print(&for_stdout(describe(&view(&status)?)), &status)
}

pub async fn members(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let status: Value = cluster.status().await?;
    let table = member_table(&view(&status)?.cluster);
    output.print(&for_stdout(table), &json!({ "members": status["cluster"]["members"] }))
}

fn view(status: &Value) -> Result<View, Failure> {
    View::deserialize(status)
        .map_err(|error| Failure::Other(format!("the answer is not the status of a node: {error}")))
}

fn describe(View { node, cluster, store, health }: &View) -> String {
    // A node without a quorum still names the last leader that it knew.
    let leader = match cluster.members.iter().find(|member| cluster.leader.as_ref() == Some(&member.name)) {
        Some(leader) if leader.reachable => leader.name.clone(),
        Some(leader) => paint(AnsiColor::Red, &format!("{} (unreachable)", leader.name)),
        None => paint(AnsiColor::Red, "none"),
    };
    let voters: Vec<&Member> =
        cluster.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    let reachable = voters.iter().filter(|voter| voter.reachable).count();
    let needed = voters.len() / 2 + 1;
    let warning = if reachable < needed { paint(AnsiColor::Red, " (no quorum)") } else { String::new() };
    let mut lines = vec![
        format!("node:     {} ({}) at {}, version {}", node.name, node.state, node.haddr, node.version),
        format!("leader:   {leader}, term {}", cluster.term),
        format!("voters:   {reachable} of {} reachable, {needed} needed{warning}", voters.len()),
        format!("revision: {}", store.revision),
        format!("keys:     {} (estimate), {} on disk", store.keys_estimate, show_size(store.disk_bytes)),
        format!("health:   {}", show_health(health.state)),
    ];
    for Component { name, state, reason } in health.components.iter().filter(|c| c.state != Health::Healthy) {
        lines.push(format!("          {name}: {}", reason.clone().unwrap_or_else(|| show_health(*state))));
    }
    lines.join("\n")
}

fn show_health(health: Health) -> String {
    match health {
        Health::Healthy => paint(AnsiColor::Green, "healthy"),
        Health::Degraded => paint(AnsiColor::Yellow, "degraded"),
        Health::Failed => paint(AnsiColor::Red, "failed"),
    }
}

fn member_table(cluster: &Membership) -> String {
    let (yes, no) = (paint(AnsiColor::Green, "yes"), paint(AnsiColor::Red, "no"));
    let mut rows = vec![["NAME", "ROLE", "HTTP", "RAFT", "REACHABLE"]];
    for Member { name, haddr, raddr, role, reachable } in &cluster.members {
        let role = match role {
            _ if cluster.leader.as_ref() == Some(name) => "leader",
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
        };
        rows.push([name, role, haddr, raddr, if *reachable { &yes } else { &no }]);
    }
    rows[1..].sort_unstable();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let lines = rows.iter().map(|row| {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column)));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn paint(color: AnsiColor, text: &str) -> String {
    let style = color.on_default();
    format!("{style}{text}{style:#}")
}

/// Keeps colors only for a terminal, and respects `NO_COLOR`.
fn for_stdout(text: String) -> String {
    match AutoStream::choice(&io::stdout()) {
        ColorChoice::Never => strip_str(&text).to_string(),
        _ => text,
    }
}
