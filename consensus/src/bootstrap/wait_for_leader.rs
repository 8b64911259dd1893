//! Waits until a node that has started can serve requests.

use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vaultdb_kv::{version, MemberRole};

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
            Err(_) => log::info!("waiting for a leader: {}", missing(&consensus.status())),
        }
    }
    // A new cluster gets its version last, unless a founder is down. It serves requests without one.
    let has_version = async {
        while consensus.status().version == version::UNSET {
            sleep(VERSION_POLL).await;
        }
    };
    let _ = timeout(CHECK_INTERVAL, has_version).await;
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
        false => format!("no contact with {} (retrying)", silent.join(", ")),
    }
}
