//! Checks the node as a member of its cluster: leader, quorum, peers, the progress of the log, identity, settings and following.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use vaultdb_consensus::api::{ClusterStatus, MemberStatus};
use vaultdb_kv::follow::Phase;
use vaultdb_kv::settings::{Origin, Setting};
use vaultdb_kv::NodeId;

use super::check::{Check, HoldTimer, Observation};
use crate::runtime::component::HealthState;
use crate::status::{Finding, FindingKind};

#[derive(Default)]
pub(super) struct Cluster {
    leaderless: HoldTimer,
    without_quorum: HoldTimer,
    unreachable: HashMap<NodeId, HoldTimer>,
    lagging: HashMap<NodeId, HoldTimer>,
    last_committed: u64,
    commit_stalled: HoldTimer,
    last_applied: u64,
    /// Nothing is applied although entries are committed.
    apply_stalled: HoldTimer,
    apply_lagging: HoldTimer,
}

impl Check for Cluster {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let (_, status) = observed.replica?;
        if let Some(reason) = &status.fatal {
            return Some(HealthState::failed(format!("consensus stopped: {reason}")));
        }
        let now = observed.now;
        let options = observed.options;
        let mut findings = Vec::new();
        let no_leader = |text: &str| Finding { kind: FindingKind::NoLeader, text: text.into() };
        let local = |text| Finding { kind: FindingKind::Local, text };
        let is_leaderless =
            status.leadership.leader.is_none() || (status.is_cut_off && !status.leadership.is_local);
        if self.leaderless.update(is_leaderless, now) > options.leaderless_degraded {
            findings.push(no_leader("there is no leader"));
        }
        if self.without_quorum.update(status.leads_alone, now) > options.leaderless_degraded {
            findings.push(no_leader("this node is the leader but has no quorum"));
        }
        findings.extend(self.unreachable_peers(status, observed));
        findings.extend(self.lagging_peers(status, observed));
        findings.extend(status.network_fault.clone().map(local));
        findings.extend(self.commit_stall(status, observed).map(local));
        findings.extend(self.apply_lag(status, observed).map(local));
        let state = HealthState::of_reasons(findings.iter().map(|finding| finding.text.clone()));
        Some(HealthState { findings, ..state })
    }
}

impl Cluster {
    fn unreachable_peers(&mut self, status: &ClusterStatus, observed: &Observation<'_>) -> Option<Finding> {
        let limit = observed.options.peer_silent_degraded;
        let is_unreachable = |peer: &MemberStatus| !responds(peer, status, observed);
        let names = peers_with(&mut self.unreachable, status, observed.now, limit, is_unreachable)?;
        let text = format!("unreachable: {}", names.join(", "));
        Some(Finding { kind: FindingKind::Unreachable(names), text })
    }

    fn lagging_peers(&mut self, status: &ClusterStatus, observed: &Observation<'_>) -> Option<Finding> {
        let entries_max = observed.options.peer_lag_entries_degraded;
        // A new leader assumes that a peer has no entries until it responds, so the lag of a silent one proves nothing.
        let lags = |peer: &MemberStatus| {
            responds(peer, status, observed) && peer.lag_entries.is_some_and(|lag| lag > entries_max)
        };
        let names = peers_with(&mut self.lagging, status, observed.now, observed.options.lag_degraded, lags)?;
        let text = format!("more than {entries_max} log entries behind: {}", names.join(", "));
        Some(Finding { kind: FindingKind::Lagging(names), text })
    }

    /// Heartbeats do not show it, so nothing else is wrong with such a node.
    fn commit_stall(&mut self, status: &ClusterStatus, observed: &Observation<'_>) -> Option<String> {
        let (awaited, reason) = match status.leadership.is_local {
            true => (status.last_log, "this node is the leader but cannot commit"),
            false => (status.leader_committed, "committed entries do not reach this node"),
        };
        let stands_still = std::mem::replace(&mut self.last_committed, status.committed) == status.committed;
        let gets_snapshot = !status.leadership.is_local && !status.transfers.is_empty();
        let is_stalled = stands_still && awaited > status.committed && status.has_leader() && !gets_snapshot;
        (self.commit_stalled.update(is_stalled, observed.now) > observed.options.lag_degraded)
            .then(|| reason.into())
    }

    fn apply_lag(&mut self, status: &ClusterStatus, observed: &Observation<'_>) -> Option<String> {
        let lag = status.committed.saturating_sub(status.applied);
        let is_stalled = lag > 0 && status.applied == self.last_applied;
        self.last_applied = status.applied;
        let limit = observed.options.lag_degraded;
        if self.apply_stalled.update(is_stalled, observed.now) > limit {
            return Some("committed entries are not being applied".into());
        }
        let entries_max = observed.options.apply_lag_entries_degraded;
        let is_lagging = self.apply_lagging.update(lag > entries_max, observed.now) > limit;
        is_lagging.then(|| format!("more than {entries_max} committed entries are not applied"))
    }
}

fn responds(peer: &MemberStatus, status: &ClusterStatus, observed: &Observation<'_>) -> bool {
    let contact = peer.last_contact_ms.map(Duration::from_millis);
    // Only a leader hears from every peer, with each heartbeat.
    let is_silent = status.leadership.is_local && contact > Some(observed.options.peer_silent_degraded);
    peer.reachable && !is_silent
}

/// The names of the peers for which `condition` has held for longer than `limit`; `None` if there are none.
fn peers_with(
    timers: &mut HashMap<NodeId, HoldTimer>,
    status: &ClusterStatus,
    now: Duration,
    limit: Duration,
    condition: impl Fn(&MemberStatus) -> bool,
) -> Option<Vec<String>> {
    timers.retain(|id, _| status.members.iter().any(|peer| peer.member.id == *id));
    let peers = status.members.iter().filter(|peer| peer.member.id != status.node.id);
    // Two members have the same name while one replaces the other.
    let names: BTreeSet<&str> = peers
        .filter(|peer| timers.entry(peer.member.id).or_default().update(condition(peer), now) > limit)
        .map(|peer| peer.member.name.as_str())
        .collect();
    (!names.is_empty()).then(|| names.into_iter().map(String::from).collect())
}

/// Checks whether a following cluster keeps up with its source. Never fails: the node is ready to be promoted without the source.
pub(super) fn check_following(observed: &Observation<'_>) -> Option<HealthState> {
    let status = observed.follow?;
    let lag_degraded = observed.options.follow_lag_degraded;
    Some(match (status.phase, &status.problem) {
        (Phase::Halted, Some(reason)) => HealthState::degraded(format!("following is halted: {reason}")),
        (_, Some(problem)) => HealthState::degraded(problem),
        (Phase::Stopped, None) => HealthState::degraded(
            "following is stopped and the keys are read-only: run `vaultdb follow start` or `vaultdb follow promote --force`",
        ),
        _ if status.lag >= Some(lag_degraded) => {
            HealthState::degraded(format!("more than {} s behind the source", lag_degraded.as_secs()))
        }
        _ => HealthState::healthy(),
    })
}

/// No node can tell which of two clusters has the data that matter.
const ADVICE: &str =
    "check the addresses and data directories of both, and see docs/operate/troubleshooting.md, \"A peer belongs to another cluster\"";

/// Checks whether another cluster keeps calling this node as its member, or one of its peers belongs to another cluster.
pub(super) fn check_identity(observed: &Observation<'_>) -> Option<HealthState> {
    let standing = observed.replica?.0.standing();
    let Some(caller) = standing.called_by() else {
        return Some(standing.other_peer.as_ref().map_or_else(HealthState::healthy, |peer| {
            HealthState::degraded(format!(
                "the peer at {} belongs to cluster {}, and this node to cluster {}: {ADVICE}",
                peer.address, peer.cluster_id, standing.cluster_id
            ))
        }));
    };
    let other = match &caller.cluster_id {
        Some(id) => format!("cluster {id}"),
        None => "a cluster with another secret".to_owned(),
    };
    Some(match standing.is_second() {
        true => HealthState::failed(format!(
            "this node has bootstrapped a second cluster: {other} has called it as its member. {}",
            standing.ways_out()
        )),
        false => HealthState::degraded(format!("{other} keeps calling this node as its member: {ADVICE}")),
    })
}

/// Checks that the cluster follows the flags of this node. Otherwise its operator believes in a value that has no effect.
pub(super) fn check_flags(observed: &Observation<'_>) -> Option<HealthState> {
    let (replica, status) = observed.replica.filter(|_| observed.has_flags)?;
    let settings = replica.store().settings();
    let me = &status.node.name;
    let difference = |setting: Setting| {
        let (name, flag, (value, origin)) =
            (setting.name(), settings.flag_of(me, setting)?, settings.get(setting)?);
        let fix = match origin {
            Origin::Flag => {
                format!("correct it, start all members with it, or run `vaultdb config set {name}`")
            }
            Origin::Operator => format!("remove it, or run `vaultdb config reset {name}`"),
        };
        (flag != value).then(|| {
            format!(
                "{me} was started with {name} = {}, but the cluster uses {}: {fix}",
                flag.brief(),
                value.brief()
            )
        })
    };
    Some(HealthState::of_reasons(Setting::ALL.into_iter().filter_map(difference)))
}
