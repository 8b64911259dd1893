//! Publishes who leads.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::ServerState;
use vaultdb_kv::NodeId;

use crate::api::{Leader, Leadership};
use crate::context::Context;
use crate::raft::state_machine::Raft;
use crate::raft::type_config::TypeConfig;

/// Keeps [`Context::leadership`] up to date for as long as consensus runs, and notifies [`Context::roles_changed`]. No other task
/// waits for openraft's server metrics, since they change with each append that a follower gets.
pub async fn watch_leadership(context: Arc<Context>) {
    let mut metrics = context.raft.server_metrics();
    loop {
        let roles = roles_in(&metrics.borrow_watched());
        context.roles_changed.send_replace(());
        context.pacing.set_voters(context.me.id, context.membership().get_joint_config());
        let seen = current(&context.raft, context.me.id);
        context.leadership.send_if_modified(|known| {
            let changed = **known != seen;
            if changed {
                if let Some(name) = news(known, &seen) {
                    log::info!("term {}: {name} leads", seen.term);
                }
                *known = Arc::new(seen);
            }
            changed
        });
        while roles_in(&metrics.borrow_watched()) == roles {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }
}

/// A membership is identified by its log entry, so this is cheap.
fn roles_in(metrics: &RaftServerMetrics<TypeConfig>) -> impl PartialEq + use<> {
    let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
    (metrics.vote, metrics.state, metrics.current_leader, memberships.map(|membership| *membership.log_id()))
}

/// The name of the leader if users should hear of it. A node that joins learns the name after the id.
fn news<'a>(known: &Leadership, seen: &'a Leadership) -> Option<&'a str> {
    let name = leader_name(seen);
    (!name.is_empty() && (known.term, leader_name(known)) != (seen.term, name)).then_some(name)
}

fn leader_name(leadership: &Leadership) -> &str {
    leadership.leader.as_ref().map_or("nobody", |leader| &leader.name)
}

pub fn current(raft: &Raft, me: NodeId) -> Leadership {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let leader = metrics.current_leader.map(|id| {
        let node = metrics.membership_config.get_node(&id).cloned().unwrap_or_default();
        Leader { id, name: node.name, addr: node.addr }
    });
    Leadership {
        term: metrics.vote.leader_id.term,
        is_local: metrics.state == ServerState::Leader && metrics.current_leader == Some(me),
        leader,
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::MemberAddr;

    use super::*;

    #[test]
    fn a_leader_is_named_once() {
        let leadership = |term, name: Option<&str>, http: &str| {
            let addr = MemberAddr { raft: "r:1".into(), http: http.into() };
            let leader = name.map(|name| Leader { id: 1, name: name.into(), addr });
            Leadership { term, is_local: false, leader }
        };
        let steps = [
            (leadership(1, None, ""), None),
            (leadership(1, Some(""), ""), None),
            (leadership(1, Some("node0"), "h:1"), Some("node0")),
            (leadership(1, Some("node0"), "h:2"), None),
            (leadership(2, None, ""), Some("nobody")),
            (leadership(3, Some("node0"), "h:2"), Some("node0")),
        ];
        for pair in steps.windows(2) {
            assert_eq!(news(&pair[0].0, &pair[1].0), pair[1].1, "{:?}", pair[1].0);
        }
    }
}
