//! The service `Cluster`, by which clients find the other nodes, and changes of members and of the leader.

use vaultdb_actors::{MemberOrder, MemberStatus};
use vaultdb_kv::{Consistency, MemberRole, NodeId};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::method::Method;
use crate::proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, MemberRequest, MoveLeaderRequest, MoveLeaderResponse,
};

pub(crate) async fn member_list(request: MemberListRequest, call: &Call) -> Result<AnswerBody, Error> {
    let (worker, node) = (&call.worker, &call.worker.node);
    if request.linearizable {
        let _permit = worker.shared.edge.admission.admit()?;
        node.freshen_locally(Consistency::Linearizable.into(), call.deadline).await?;
    }
    // etcd names no revision here.
    Ok(call.reply(&MemberListResponse { header: worker.header(0), members: members(call).await? }))
}

pub(crate) async fn change_member(
    MemberRequest { id }: MemberRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let (mut members, position) = find_member(call, id, Error::MEMBER_NOT_FOUND).await?;
    let name = members[position].name.clone();
    if members.iter().any(|other| other.name == name && other.id != id) {
        // Orders go by name, and would hit the other id as well.
        return Err(Error::invalid(format!(
            "{name} is rejoining with a new id, which will replace its old one"
        )));
    }
    let order = if call.method == Method::MemberRemove {
        members.remove(position);
        MemberOrder::Remove { name }
    } else if std::mem::take(&mut members[position].is_learner) {
        MemberOrder::Promote { name }
    } else {
        return Err(Error::NOT_A_LEARNER);
    };
    call.worker.node.change_member(order, call.deadline).await?;
    Ok(call.reply(&MemberListResponse { header: call.worker.header(0), members }))
}

pub(crate) async fn move_leader(request: MoveLeaderRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let (mut members, position) = find_member(call, request.target_id, Error::BAD_TRANSFEREE).await?;
    call.worker.node.transfer_leader(Some(members.swap_remove(position).name), call.deadline).await?;
    Ok(call.reply(&MoveLeaderResponse {}))
}

/// The current members and the position of one of them, whose name goes into the audit log.
async fn find_member(call: &mut Call, id: NodeId, unknown: Error) -> Result<(Vec<Member>, usize), Error> {
    call.worker.node.freshen_locally(Consistency::Linearizable.into(), call.deadline).await?;
    let members = members(call).await?;
    let position = members.iter().position(|member| member.id == id).ok_or(unknown)?;
    call.names = vec![members[position].name.clone()];
    Ok((members, position))
}

async fn members(call: &Call) -> Result<Vec<Member>, Error> {
    let (worker, node) = (&call.worker, &call.worker.node);
    let cluster = node.status().await.cluster.ok_or(Error::NO_LEADER)?;
    let scheme = if worker.is_secure() { "https" } else { "http" };
    let urls =
        |address: &str| if address.is_empty() { Vec::new() } else { vec![format!("{scheme}://{address}")] };
    let describe = |MemberStatus { member, role, site, .. }| Member {
        id: member.id,
        peer_ur_ls: urls(&member.addr.raft),
        client_ur_ls: match member.id == cluster.node.id {
            _ if site.as_ref().is_some_and(|site| site.is_tiebreaker) => Vec::new(),
            // Right after its start, this node may not have announced its address.
            true => urls(&worker.shared.options.advertised),
            false => urls(&node.etcd_address(&member.name).unwrap_or_default()),
        },
        name: member.name,
        is_learner: role == MemberRole::Learner,
    };
    let mut members: Vec<_> = cluster.members.into_iter().map(describe).collect();
    members.sort_by_key(|member| member.id);
    Ok(members)
}
