//! The service `Maintenance`: the status and the alarms of this node.

use tonic::Code;
use vaultdb_actors::{NodeStatus, RaftState};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, StatusRequest, StatusResponse,
};

/// Clients choose features by it. Kubernetes requests progress from 3.5.13 on, and 3.6 would promise downgrades.
pub(super) const SERVER_VERSION: &str = "3.5.21";
pub(super) const CLUSTER_VERSION: &str = "3.5.0";

pub(crate) async fn status(_: StatusRequest, call: &Call) -> Result<AnswerBody, Error> {
    let status = call.worker.node.status().await;
    let cluster = status.cluster.as_ref().ok_or(Error::NO_LEADER)?;
    let leader = cluster.leadership.leader.as_ref().filter(|_| !cluster.leads_alone);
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
    }))
}

pub(crate) async fn alarm(request: AlarmRequest, call: &Call) -> Result<AnswerBody, Error> {
    if request.action != AlarmAction::Get as i32 {
        return Err(Error::new(Code::Unimplemented, "alarms can only be listed: they end with their cause"));
    }
    let status = call.worker.node.status().await;
    let member_id = status.cluster.as_ref().ok_or(Error::NO_LEADER)?.node.id;
    let wanted = alarms(&status).filter(|alarm| [AlarmType::None, *alarm].contains(&request.alarm()));
    let alarms = wanted.map(|alarm| AlarmMember { member_id, alarm: alarm.into() }).collect();
    Ok(call.reply(&AlarmResponse { header: call.worker.header(call.worker.node.revision()), alarms }))
}

pub(super) fn alarms(status: &NodeStatus) -> impl Iterator<Item = AlarmType> {
    let is_full = status.disk.as_ref().is_some_and(|disk| disk.read_only);
    let is_corrupt = status.integrity.as_ref().is_some_and(|integrity| integrity.corruption.is_some());
    is_full.then_some(AlarmType::Nospace).into_iter().chain(is_corrupt.then_some(AlarmType::Corrupt))
}
