//! The service `Cluster`, by which clients find the other nodes.

use vaultdb_actors::MemberStatus;
use vaultdb_kv::{Consistency, MemberRole};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse};

pub(crate) async fn member_list(request: MemberListRequest, call: &Call) -> Result<AnswerBody, Error> {
    let (worker, node) = (&call.worker, &call.worker.node);
    if request.linearizable {
        let _permit = worker.shared.edge.admission.admit()?;
        node.freshen(Consistency::Linearizable.into(), call.deadline).await?;
    }
    let cluster = node.status().await.cluster.ok_or(Error::NO_LEADER)?;
    let scheme = if worker.is_secure() { "https" } else { "http" };
    let urls =
        |address: &str| if address.is_empty() { Vec::new() } else { vec![format!("{scheme}://{address}")] };
    let describe = |MemberStatus { member, role, .. }| Member {
        id: member.id,
        peer_ur_ls: urls(&member.addr.raft),
        // Right after its start, this node may not have announced its address.
        client_ur_ls: match member.id == cluster.node.id {
            true => urls(&worker.shared.options.advertised),
            false => urls(&node.etcd_address(&member.name).unwrap_or_default()),
        },
        name: member.name,
        is_learner: role == MemberRole::Learner,
    };
    let mut members: Vec<_> = cluster.members.into_iter().map(describe).collect();
    members.sort_by_key(|member| member.id);
    // etcd names no revision here.
    Ok(call.reply(&MemberListResponse { header: worker.header(0), members }))
}
