//! One node's view of the cluster, for `status`, `members` and `leader`. It needs no quorum, and any token will do.

use std::ops::Range;

use clap::builder::styling::AnsiColor;
use serde_json::{json, Value};
use vaultdb_actors::ComponentHealth;
use vaultdb_client::Cluster;
use vaultdb_kv::units::show_size;
use vaultdb_kv::{Health, MemberRole};
use vaultdb_web::status_json::{BackupView, ClusterView, MemberView, SettingView, StatusView, ZoneView};

use crate::commands::cluster::follow;
use crate::commands::output::{count, for_text, paint, show_seconds, Output};
use crate::failure::Failure;

/// Of the table of members. They are left out unless a member has a zone or a priority.
const SITE_COLUMNS: Range<usize> = 4..6;

pub async fn status(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let status: Value = cluster.status().await?;
    output.print_painted(&describe(&for_text(&status)?), &status)
}

pub async fn members(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let status: Value = cluster.status().await?;
    let table = member_table(&for_text::<StatusView>(&status)?.cluster);
    output.print_painted(&table, &json!({ "members": status["cluster"]["members"] }))
}

pub async fn leader(cluster: &Cluster, output: Output) -> Result<(), Failure> {
    let StatusView { node, cluster, .. } = for_text(&cluster.status().await?)?;
    match cluster.leader().filter(|leader| leader.reachable) {
        Some(MemberView { name, haddr, .. }) => {
            output.print(name, &json!({ "leader": name, "haddr": haddr, "term": cluster.term }))
        }
        None => Err(Failure::Other(format!("{} reaches no leader: see vaultdb status", node.name))),
    }
}

fn describe(status: &StatusView) -> String {
    let StatusView { node, cluster, store, zones, follow, backup, settings, health, .. } = status;
    let leader = match cluster.leader() {
        Some(leader) if leader.reachable => leader.name.clone(),
        Some(leader) => paint(AnsiColor::Red.on_default(), &format!("{} (unreachable)", leader.name)),
        None => paint(AnsiColor::Red.on_default(), "none"),
    };
    let voters: Vec<&MemberView> =
        cluster.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    let reachable = voters.iter().filter(|voter| voter.reachable).count();
    let needed = vaultdb_kv::majority(voters.len());
    let warning =
        if reachable < needed { paint(AnsiColor::Red.on_default(), " (no quorum)") } else { String::new() };
    let mut lines = vec![
        format!("node:     {} ({}) at {}, version {}", node.name, node.state, node.haddr, node.version),
        format!("leader:   {leader}, term {}", cluster.term),
        format!("voters:   {reachable} of {} reachable, {needed} needed{warning}", voters.len()),
        format!("revision: {}", store.revision),
        format!("keys:     {} (estimate), {} on disk", store.keys_estimate, show_size(store.disk_bytes)),
    ];
    lines.extend(zones.iter().map(|zone| format!("zone:     {}", show_zone(zone))));
    lines.extend(follow::summary(follow).map(|summary| format!("follows:  {summary}")));
    lines.extend(backup.iter().map(|backup| format!("backup:   {}", show_backup(backup))));
    lines.extend(settings.iter().flat_map(SettingView::differences).map(|line| format!("flag:     {line}")));
    lines.push(format!("health:   {}", show_health(health.state)));
    let unhealthy = health.components.iter().filter(|component| component.state != Health::Healthy);
    for ComponentHealth { name, state, reason, .. } in unhealthy {
        lines.push(format!("          {name}: {}", reason.clone().unwrap_or_else(|| show_health(*state))));
    }
    lines.join("\n")
}

fn show_zone(ZoneView { name, voters, voters_left, voters_needed, survives_loss }: &ZoneView) -> String {
    let verdict = match survives_loss {
        true => paint(AnsiColor::Green.on_default(), "its loss is survived"),
        false => paint(AnsiColor::Yellow.on_default(), "its loss is not survived"),
    };
    let voters = count(*voters as u64, "voter");
    format!("{name}, {voters}: {verdict} ({voters_left} left, {voters_needed} needed)")
}

/// Its problem is among those of the components.
fn show_backup(backup: &BackupView) -> String {
    match backup.revision {
        Some(revision) => {
            format!("restorable up to revision {revision}, {} old", show_seconds(backup.age_seconds))
        }
        None => paint(AnsiColor::Yellow.on_default(), "nothing is known to be restorable"),
    }
}

fn show_health(health: Health) -> String {
    match health {
        Health::Healthy => paint(AnsiColor::Green.on_default(), "healthy"),
        Health::Degraded => paint(AnsiColor::Yellow.on_default(), "degraded"),
        Health::Failed => paint(AnsiColor::Red.on_default(), "failed"),
    }
}

fn member_table(cluster: &ClusterView) -> String {
    let (yes, no) = (paint(AnsiColor::Green.on_default(), "yes"), paint(AnsiColor::Red.on_default(), "no"));
    let priorities: Vec<String> = cluster.members.iter().map(show_priority).collect();
    let mut rows = vec![vec!["NAME", "ROLE", "HTTP", "RAFT", "ZONE", "PRIORITY", "REACHABLE"]];
    for (member, priority) in cluster.members.iter().zip(&priorities) {
        let MemberView { name, haddr, raddr, role, reachable, zone, .. } = member;
        let role = match role {
            _ if cluster.leader.as_ref() == Some(name) => "leader",
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
        };
        let zone = zone.as_deref().unwrap_or("-");
        rows.push(vec![name, role, haddr, raddr, zone, priority, if *reachable { &yes } else { &no }]);
    }
    if !cluster.members.iter().any(has_site) {
        rows.iter_mut().for_each(|row| drop(row.drain(SITE_COLUMNS)));
    }
    rows[1..].sort_unstable();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let lines = rows.iter().map(|row| {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column)));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn has_site(member: &MemberView) -> bool {
    member.zone.is_some() || member.leader_priority > Some(0) || member.tiebreaker == Some(true)
}

fn show_priority(member: &MemberView) -> String {
    match member.leader_priority {
        _ if member.tiebreaker == Some(true) => "tiebreaker".into(),
        Some(priority) => priority.to_string(),
        None => "-".into(),
    }
}
