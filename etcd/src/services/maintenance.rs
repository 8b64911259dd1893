//! The service `Maintenance`: the status, the alarms and the hash of this node. `snapshot.rs` has its backup.

use futures::stream::TryStreamExt;
use tonic::Code;
use vaultdb_actors::{etcd_members, Alarms, NodeStatus, PageStream, RaftState, STREAMED_LISTINGS_MAX};
use vaultdb_kv::backup::encode_record;
use vaultdb_kv::{Consistency, ListQuery, Need, Revision};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, HashKvRequest, HashKvResponse, HashRequest, HashResponse, StatusRequest, StatusResponse,
};
use crate::services::kv::request::positive;

/// The version of etcd that the node reports. Clients choose features by it, and etcd's Go client 3.7 can be told to refuse a server below
/// 3.6 (ADR 32).
pub const SERVER_VERSION: &str = "3.6.11";
/// Snapshots have the format of 3.5, as those of a 3.6 that is ready for a downgrade.
pub(super) const CLUSTER_VERSION: &str = "3.5.0";

pub(crate) async fn status(_: StatusRequest, call: &Call) -> Result<AnswerBody, Error> {
    let status = call.worker.node.status().await;
    let cluster = status.cluster.as_ref().ok_or(Error::NO_LEADER)?;
    let leader = cluster.leadership.leader.as_ref().filter(|_| cluster.has_leader());
    let no_leader = leader.is_none().then(|| Error::NO_LEADER.text.into_owned());
    let alarms =
        alarms(&status).map(|alarm| format!("memberID:{} alarm:{} ", cluster.node.id, alarm.as_str_name()));
    Ok(call.reply(&StatusResponse {
        header: call.worker.header(call.worker.node.revision()),
        version: SERVER_VERSION.into(),
        db_size: status.store.disk_bytes as i64,
        db_size_in_use: status.store.disk_bytes as i64,
        leader: leader.map_or(0, |leader| leader.id),
        raft_index: cluster.committed,
        raft_term: cluster.leadership.term,
        raft_applied_index: cluster.applied,
        errors: no_leader.into_iter().chain(alarms).collect(),
        is_learner: cluster.state == RaftState::Learner,
        storage_version: CLUSTER_VERSION.into(),
        db_size_quota: status
            .quota_bytes
            .or(quota_bytes(&status))
            .map_or(0, |bytes| bytes.try_into().unwrap_or(i64::MAX)),
        downgrade_info: Some(DowngradeInfo::default()),
    }))
}

pub(crate) async fn alarm(request: AlarmRequest, call: &Call) -> Result<AnswerBody, Error> {
    if request.action() != AlarmAction::Get && call.worker.node.mode().is_etcd() {
        call.caller.check(&Need::Operator)?;
    }
    if request.action() == AlarmAction::Activate {
        return Err(Error::new(Code::Unimplemented, "alarms begin and end with their cause"));
    }
    let status = call.worker.node.status().await;
    let member_id = status.cluster.as_ref().ok_or(Error::NO_LEADER)?.node.id;
    let mut all = Vec::from_iter(alarms(&status).map(|alarm| (member_id, alarm)));
    if call.worker.node.mode().is_etcd() {
        let _permit = call.worker.shared.edge.admission.admit_administration()?;
        for (id, of_peer) in etcd_members::alarms_of_peers(&call.worker.node).await {
            all.extend(types(of_peer).map(|alarm| (id, alarm)));
        }
        all.sort_unstable();
    }
    let wanted = all.into_iter().filter(|(_, alarm)| [AlarmType::None, *alarm].contains(&request.alarm()));
    // The response to a deactivation lists the alarms that it has ended. There are none, because alarms end only with their cause.
    let wanted = wanted.filter(|_| request.action() == AlarmAction::Get);
    let alarms = wanted.map(|(member_id, alarm)| AlarmMember { member_id, alarm: alarm.into() }).collect();
    Ok(call.reply(&AlarmResponse { header: call.worker.header(call.worker.node.revision()), alarms }))
}

/// Does nothing, because RocksDB frees space by itself.
pub(crate) fn defragment(_: DefragmentRequest, call: &Call) -> AnswerBody {
    call.reply(&DefragmentResponse {})
}

pub(crate) async fn hash(_: HashRequest, call: &Call) -> Result<AnswerBody, Error> {
    let (hash, revision) = hash_at(call, None).await?;
    Ok(call.reply(&HashResponse { header: call.worker.header(revision), hash }))
}

pub(crate) async fn hash_kv(request: HashKvRequest, call: &Call) -> Result<AnswerBody, Error> {
    let (hash, revision) = hash_at(call, positive(request.revision)).await?;
    let store = call.worker.node.status().await.store;
    let header = call.worker.header(if request.revision > 0 { store.revision } else { revision });
    let compact_revision = if store.oldest_revision == 0 { -1 } else { store.oldest_revision.cast_signed() };
    Ok(call.reply(&HashKvResponse { header, hash, compact_revision, hash_revision: revision.cast_signed() }))
}

/// Returns the CRC-32C of the local keys as a backup encodes them, and their revision.
async fn hash_at(call: &Call, revision: Option<Revision>) -> Result<(u32, Revision), Error> {
    let node = &call.worker.node;
    let query = ListQuery { revision, ..ListQuery::default() };
    let keys =
        PageStream { query, items_max: None, streams_max: STREAMED_LISTINGS_MAX, encode: encode_record };
    let (listing, first) = keys.begin(node, Consistency::Stale.into(), call.deadline).await?;
    let pages = keys.pages(node, &listing, first, call.worker.shared.options.request_timeout)?;
    let hash = pages.try_fold(0, async |hash, page| Ok(crc32c::crc32c_append(hash, &page.body))).await;
    // The hash of an empty store is zero, which JSON would leave out. So zero is reported as 1.
    Ok((hash.map_err(|error| Error::new(Code::Unavailable, error))?.max(1), listing.revision()))
}

pub(super) fn alarms(status: &NodeStatus) -> impl Iterator<Item = AlarmType> + use<> {
    let is_full = status.disk.as_ref().is_some_and(|disk| !disk.is_open());
    types(Alarms { is_full, is_corrupt: is_corrupt(status) })
}

fn types(Alarms { is_full, is_corrupt }: Alarms) -> impl Iterator<Item = AlarmType> {
    is_full.then_some(AlarmType::Nospace).into_iter().chain(is_corrupt.then_some(AlarmType::Corrupt))
}

/// Returns the size of the store at which writes are refused.
pub(super) fn quota_bytes(status: &NodeStatus) -> Option<u64> {
    let fitting = status.store.disk_bytes.saturating_add(status.disk?.room_bytes);
    Some(fitting.min(status.quota_bytes.unwrap_or(u64::MAX)))
}

pub(super) fn is_corrupt(status: &NodeStatus) -> bool {
    status.integrity.as_ref().is_some_and(|integrity| integrity.corruption.is_some())
}
