//! One node's view of the cluster, for `status`, `members` and `leader`. It needs no quorum, and any token will do.

use clap::builder::styling::AnsiColor;
use serde::Deserialize;
use serde_json::{json, Value};
use vaultdb_client::Cluster;
use vaultdb_kv::units::show_size;
use vaultdb_kv::{Health, MemberRole, Revision};

use crate::commands::output::{paint, show_key, Output};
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

impl Membership {
    /// A node without a quorum still names the last leader that it knew.
    fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| self.leader.as_ref() == Some(&member.name))
    }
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
    output.print_painted(&describe(&view(&status)?), &status)
}

pub async fn members(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let status: Value = cluster.status().await?;
    let table = member_table(&view(&status)?.cluster);
    output.print_painted(&table, &json!({ "members": status["cluster"]["members"] }))
}

pub async fn leader(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let View { node, cluster, .. } = view(&cluster.status().await?)?;
    match cluster.leader().filter(|leader| leader.reachable) {
        Some(Member { name, haddr, .. }) => {
            output.print(name, &json!({ "leader": name, "haddr": haddr, "term": cluster.term }))
        }
        None => Err(Failure::Other(format!("{} reaches no leader: see vaultdb status", node.name))),
    }
}

fn view(status: &Value) -> Result<View, Failure> {
    View::deserialize(with_safe_strings(status))
        .map_err(|error| Failure::Other(format!("the answer is not the status of a node: {error}")))
}

fn with_safe_strings(value: &Value) -> Value {
    match value {
        Value::String(text) => show_key(text.as_bytes()).into(),
        Value::Array(items) => items.iter().map(with_safe_strings).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, field)| (name, with_safe_strings(field))).collect()
        }
        other => other.clone(),
    }
}

fn describe(View { node, cluster, store, health }: &View) -> String {
    let leader = match cluster.leader() {
        Some(leader) if leader.reachable => leader.name.clone(),
        Some(leader) => paint(AnsiColor::Red.on_default(), &format!("{} (unreachable)", leader.name)),
        None => paint(AnsiColor::Red.on_default(), "none"),
    };
    let voters: Vec<&Member> =
        cluster.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    let reachable = voters.iter().filter(|voter| voter.reachable).count();
    let needed = voters.len() / 2 + 1;
    let warning =
        if reachable < needed { paint(AnsiColor::Red.on_default(), " (no quorum)") } else { String::new() };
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
        Health::Healthy => paint(AnsiColor::Green.on_default(), "healthy"),
        Health::Degraded => paint(AnsiColor::Yellow.on_default(), "degraded"),
        Health::Failed => paint(AnsiColor::Red.on_default(), "failed"),
    }
}

fn member_table(cluster: &Membership) -> String {
    let (yes, no) = (paint(AnsiColor::Green.on_default(), "yes"), paint(AnsiColor::Red.on_default(), "no"));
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
