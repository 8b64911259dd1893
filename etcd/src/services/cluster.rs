//! The service `Cluster`, by which clients find the other nodes, and changes of members and of the leader.

use tonic::Code;
use vaultdb_actors::{etcd_members, JoinRequest, MemberOrder, MemberStatus};
use vaultdb_kv::etcd_member::{EtcdMember, MemberEvent, Url};
use vaultdb_kv::{AdminError, Consistency, MemberAddr, MemberRole, NodeId};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::method::Method;
use crate::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest,
    MemberUpdateRequest, MoveLeaderRequest, MoveLeaderResponse,
};

const INVALID_URLS: Error = Error::fixed(Code::InvalidArgument, "etcdserver: given member URLs are invalid");
const URLS_EXIST: Error = Error::fixed(Code::FailedPrecondition, "etcdserver: Peer URLs already exists");
const UNHEALTHY: Error = Error::fixed(Code::Unavailable, "etcdserver: unhealthy cluster");
const TOO_FEW_STARTED: Error = Error::fixed(
    Code::FailedPrecondition,
    "etcdserver: re-configuration failed due to not enough started members",
);
const TOO_MANY_LEARNERS: Error =
    Error::fixed(Code::FailedPrecondition, "etcdserver: too many learner members in cluster");
const LEARNER_NOT_READY: Error = Error::fixed(
    Code::FailedPrecondition,
    "etcdserver: can only promote a learner member which is in sync with leader",
);

/// A member as clients see it, and the name of its node.
struct Listed {
    member: Member,
    node: String,
}

pub(crate) async fn member_list(request: MemberListRequest, call: &Call) -> Result<AnswerBody, Error> {
    let (worker, node) = (&call.worker, &call.worker.node);
    if request.linearizable {
        let _permit = worker.shared.edge.admission.admit()?;
        node.local_read_barrier(Consistency::Linearizable.into(), call.deadline).await?;
    }
    Ok(reply_with(members(call).await?, call))
}

/// The node is a learner until it has started and caught up, so adding it never costs the quorum.
pub(crate) async fn add_member(request: MemberAddRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let MemberAddRequest { peer_ur_ls: peer_urls, is_learner } = request;
    let mut members = fresh_members(call).await?;
    let url = check_peer_urls(&peer_urls, members.iter())?;
    let (node, name) = (&call.worker.node, url.node_name());
    if members.iter().any(|other| other.node == name) {
        return Err(Error::new(
            Code::FailedPrecondition,
            "a member has joined at this address and moved away: remove it, or use another port",
        ));
    }
    let learners = members.iter().filter(|other| other.member.is_learner).count();
    if is_learner && call.worker.shared.options.flags.learners_max.is_some_and(|max| learners >= max) {
        return Err(TOO_MANY_LEARNERS);
    }
    call.names = vec![name.clone()];
    let added = EtcdMember { peer_urls: peer_urls.clone(), ..EtcdMember::default() };
    etcd_members::describe(node, name.clone(), (MemberEvent::Added, added), call.deadline).await?;
    let addr = MemberAddr { raft: url.address, http: String::new() };
    let request =
        JoinRequest { name: name.clone(), addr, instance: None, stays_learner: is_learner, versions: None };
    let id = node.join(request, call.deadline).await?.id;
    let member = Member { id, peer_ur_ls: peer_urls, is_learner, ..Member::default() };
    members.push(Listed { member: member.clone(), node: name });
    let members = members.into_iter().map(|listed| listed.member).collect();
    Ok(call.reply(&MemberAddResponse { header: call.worker.header(0), member: Some(member), members }))
}

/// The node has its new address written into the membership once it learns of it.
pub(crate) async fn update_member(
    request: MemberUpdateRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let MemberUpdateRequest { id, peer_ur_ls: peer_urls } = request;
    let (mut members, position) = find_member(call, id, Error::MEMBER_NOT_FOUND).await?;
    let Listed { member, node } = &members[position];
    let url = check_peer_urls(&peer_urls, members.iter().filter(|other| other.node != *node))?;
    if member.name.is_empty() && url.node_name() != *node {
        return Err(Error::new(
            Code::FailedPrecondition,
            "the member has never started: remove it, and add it with its new URL",
        ));
    }
    let moved = EtcdMember { peer_urls: peer_urls.clone(), ..EtcdMember::default() };
    etcd_members::describe(&call.worker.node, node.clone(), (MemberEvent::Moved, moved), call.deadline)
        .await?;
    members[position].member.peer_ur_ls = peer_urls;
    Ok(reply_with(members, call))
}

/// Returns the first one, which other nodes dial.
fn check_peer_urls<'m>(texts: &[String], others: impl Iterator<Item = &'m Listed>) -> Result<Url, Error> {
    let urls: Vec<Url> =
        texts.iter().map(|text| Url::parse(text)).collect::<Result<_, _>>().map_err(|_| INVALID_URLS)?;
    let mut taken =
        others.flat_map(|other| &other.member.peer_ur_ls).filter_map(|text| Url::parse(text).ok());
    match taken.any(|other| urls.iter().any(|url| url.address == other.address)) {
        true => Err(URLS_EXIST),
        false => urls.into_iter().next().ok_or(INVALID_URLS),
    }
}

pub(crate) async fn change_member(
    MemberRequest { id }: MemberRequest,
    call: &mut Call,
) -> Result<AnswerBody, Error> {
    let (mut members, position) = find_member(call, id, Error::MEMBER_NOT_FOUND).await?;
    let name = members[position].node.clone();
    if members.iter().any(|other| other.node == name && other.member.id != id) {
        // Orders go by name, and would hit the other id as well.
        return Err(Error::invalid(format!(
            "{name} is rejoining with a new id, which will replace its old one"
        )));
    }
    let order = if call.method == Method::MemberRemove {
        members.remove(position);
        MemberOrder::Remove { name }
    } else if std::mem::take(&mut members[position].member.is_learner) {
        MemberOrder::Promote { name }
    } else {
        return Err(Error::NOT_A_LEARNER);
    };
    match call.worker.node.change_member(order, call.deadline).await {
        // Programs that start etcd repeat the promotion after this error.
        Err(AdminError::Conflict { .. })
            if call.method == Method::MemberPromote && call.worker.node.mode().is_etcd() =>
        {
            Err(LEARNER_NOT_READY)
        }
        Err(AdminError::WouldLoseQuorum { reason }) if call.worker.node.mode().is_etcd() => {
            log::warn!("a member is not removed: {reason}");
            let has_started_voter =
                members.iter().any(|other| !other.member.is_learner && !other.member.name.is_empty());
            Err(if has_started_voter { UNHEALTHY } else { TOO_FEW_STARTED })
        }
        changed => Ok(changed.map(|_| reply_with(members, call))?),
    }
}

pub(crate) async fn move_leader(request: MoveLeaderRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let (mut members, position) = find_member(call, request.target_id, Error::BAD_TRANSFEREE).await?;
    if members[position].member.is_learner {
        return Err(Error::BAD_TRANSFEREE);
    }
    call.worker.node.transfer_leader(Some(members.swap_remove(position).node), call.deadline).await?;
    Ok(call.reply(&MoveLeaderResponse {}))
}

fn reply_with(members: Vec<Listed>, call: &Call) -> AnswerBody {
    let members = members.into_iter().map(|listed| listed.member).collect();
    // etcd names no revision here.
    call.reply(&MemberListResponse { header: call.worker.header(0), members })
}

/// The current members and the position of one of them, whose name goes into the audit log.
async fn find_member(call: &mut Call, id: NodeId, unknown: Error) -> Result<(Vec<Listed>, usize), Error> {
    let members = fresh_members(call).await?;
    let position = members.iter().position(|listed| listed.member.id == id).ok_or(unknown)?;
    call.names = vec![members[position].node.clone()];
    Ok((members, position))
}

async fn fresh_members(call: &Call) -> Result<Vec<Listed>, Error> {
    call.worker.node.local_read_barrier(Consistency::Linearizable.into(), call.deadline).await?;
    members(call).await
}

async fn members(call: &Call) -> Result<Vec<Listed>, Error> {
    let (worker, node) = (&call.worker, &call.worker.node);
    let cluster = node.status().await.cluster.ok_or(Error::NO_LEADER)?;
    let advertised = &worker.shared.options.advertised;
    let scheme = if worker.shared.options.tls.is_some() || has_https_peers(call, &cluster.node.name) {
        "https"
    } else {
        "http"
    };
    let urls =
        |address: &str| if address.is_empty() { Vec::new() } else { vec![format!("{scheme}://{address}")] };
    let describe = |MemberStatus { member, role, site, stays_learner, .. }| {
        let (is_learner, peer_urls) = (role == MemberRole::Learner, urls(&member.addr.raft));
        let (EtcdMember { name, peer_urls, client_urls }, is_learner) = if worker.node.mode().is_etcd() {
            let unstarted = || EtcdMember { peer_urls, ..EtcdMember::default() };
            // A member that was added as a voter needs no promotion by a client.
            (etcd_members::known(node, &member.name).unwrap_or_else(unstarted), is_learner && stays_learner)
        } else {
            let client_urls = match member.id == cluster.node.id {
                _ if site.as_ref().is_some_and(|site| site.is_tiebreaker) => Vec::new(),
                // Right after its start, this node may not have announced its address.
                true => urls(advertised),
                false => urls(&node.etcd_address(&member.name).unwrap_or_default()),
            };
            (EtcdMember { name: member.name.clone(), peer_urls, client_urls }, is_learner)
        };
        let shown =
            Member { id: member.id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner };
        Listed { member: shown, node: member.name }
    };
    let mut members: Vec<_> = cluster.members.into_iter().map(describe).collect();
    members.sort_by_key(|listed| listed.member.id);
    Ok(members)
}

/// All nodes in etcd mode have the same scheme as this one.
fn has_https_peers(call: &Call, own_name: &str) -> bool {
    let own = etcd_members::known(&call.worker.node, own_name);
    own.is_some_and(|own| own.peer_urls.iter().any(|url| url.starts_with("https:")))
}
