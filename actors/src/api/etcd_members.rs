//! What a cluster in etcd's place tells etcd's clients about its members.

use std::time::Instant;

use vaultdb_kv::etcd_member::{EtcdMember, MemberEvent};
use vaultdb_kv::settings::SettingsChange;
use vaultdb_kv::{version, Command, WriteError};

use super::tokens;
use crate::handle::WorkerHandle;

/// Whether this node runs in etcd's place.
pub fn replaces_etcd(worker: &WorkerHandle) -> bool {
    worker.state().options.replaces_etcd
}

/// As far as this node knows.
pub fn known(worker: &WorkerHandle, node: &str) -> Option<EtcdMember> {
    worker.state().replica()?.settings().etcd_member(node).cloned()
}

/// # Errors
/// [`WriteError`].
pub async fn describe(
    worker: &WorkerHandle,
    node: String,
    (event, member): (MemberEvent, EtcdMember),
    deadline: Instant,
) -> Result<(), WriteError> {
    tokens::require_version(worker.state(), ("members of etcd", version::ETCD_MODE), deadline).await?;
    let change = SettingsChange::DescribeMember { node, event, member };
    worker.submit(Command::ChangeSettings(change.into()), deadline).await.map(drop)
}
