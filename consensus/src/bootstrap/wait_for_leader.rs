//! Waits until a node that has started can serve requests.

use std::future::pending;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use vaultdb_kv::{version, Consistency, MemberRole};

use super::wait_reason::{ways_to_a_leader, Notice};
use crate::api::ClusterStatus;
use crate::Consensus;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const VERSION_POLL: Duration = Duration::from_millis(20);

/// Returns once the cluster has a leader, and logs which voters are missing until then.
pub async fn wait_for_leader(consensus: &Consensus) {
    let mut leadership = consensus.subscribe_leadership();
    loop {
        match timeout(CHECK_INTERVAL, leadership.wait_for(|seen| seen.leader.is_some())).await {
            Ok(Ok(_)) => break,
            // Consensus has stopped.
            Ok(Err(_)) => return pending().await,
            Err(_) => log::info!("{}", notice(consensus)),
        }
    }
    // A new cluster gets its version last. A node that has joined saves the members once the leader has sent them.
    let is_settled = async {
        while consensus.status().version < version::PEER_MIN || !consensus.has_saved_members() {
            sleep(VERSION_POLL).await;
        }
    };
    let _ = timeout(CHECK_INTERVAL, is_settled).await;
}

/// Returns once a majority has elected a leader and this node has the data. That commits a takeover.
pub async fn wait_for_majority(consensus: &Consensus, notices: &watch::Sender<Option<Notice>>) {
    loop {
        let read =
            consensus.read_barrier(&Consistency::Linearizable.into(), Instant::now() + CHECK_INTERVAL).await;
        match (read, consensus.status().version) {
            (Ok(()), version::UNSET) => {}
            (Ok(()), _) => return,
            (Err(_), _) => {
                let notice = notice(consensus);
                log::info!("{notice}");
                notices.send_replace(Some(notice));
            }
        }
        sleep(VERSION_POLL).await;
    }
}

fn notice(consensus: &Consensus) -> Notice {
    let status = consensus.status();
    if status.has_leader() {
        return Notice::of_progress("copying the data from the leader".into());
    }
    let situation = format!(
        "waiting for a leader: {}. This node has data of cluster {}",
        missing(&status),
        status.cluster_id
    );
    Notice { situation, ways_out: ways_to_a_leader(consensus.running.context.mode) }
}

fn missing(status: &ClusterStatus) -> String {
    let voters = status.members.iter().filter(|other| other.role == MemberRole::Voter);
    let others = voters.filter(|other| other.member.id != status.node.id);
    let silent: Vec<_> = others
        .filter(|other| !other.reachable)
        .map(|other| format!("{} ({})", other.member.name, other.member.addr.raft))
        .collect();
    match silent.is_empty() {
        true => "an election is under way".into(),
        false => format!("no contact with {}", silent.join(", ")),
    }
}
