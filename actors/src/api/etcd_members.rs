//! What a cluster in etcd's place tells etcd's clients about its members.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::sleep;
use vaultdb_consensus::api::Alarms;
use vaultdb_consensus::ReportRequest;
use vaultdb_kv::etcd_member::{EtcdMember, MemberEvent};
use vaultdb_kv::settings::SettingsChange;
use vaultdb_kv::{Command, NodeId, WriteError};

use crate::handle::WorkerHandle;

const START_POLL: Duration = Duration::from_millis(100);

/// As far as this node knows.
pub fn known(worker: &WorkerHandle, node: &str) -> Option<EtcdMember> {
    worker.state().store()?.settings().etcd_member(node).cloned()
}

pub async fn describe(
    worker: &WorkerHandle,
    node: String,
    (event, member): (MemberEvent, EtcdMember),
    deadline: Instant,
) -> Result<(), WriteError> {
    let change = SettingsChange::DescribeMember { node, event, member };
    worker.submit(Command::ChangeSettings(change.into()), deadline).await.map(drop)
}

/// Of the other members that answer soon.
pub async fn alarms_of_peers(worker: &WorkerHandle) -> Vec<(NodeId, Alarms)> {
    let Some(consensus) = worker.state().consensus() else { return Vec::new() };
    consensus.alarms_of_peers().await
}

/// Asks another member for its part of the dashboard.
///
/// # Errors
/// Why it has sent none.
pub async fn report_of(worker: &WorkerHandle, member: NodeId, query: String) -> Result<Bytes, String> {
    worker.state().consensus().ok_or("this node is starting")?.report_of(member, query).await
}

/// Waits until another member asks this one.
pub async fn next_report_request(worker: &WorkerHandle) -> ReportRequest {
    loop {
        match worker.state().consensus() {
            Some(consensus) => return consensus.next_report_request().await,
            None => sleep(START_POLL).await,
        }
    }
}
