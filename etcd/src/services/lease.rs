//! The service `Lease`, without its stream of `keepalives`.

use bytes::Bytes;
use tokio::task::yield_now;
use vaultdb_actors::leases::{self, PAGE_ITEMS_MAX};
use vaultdb_edge::owned_leases;
use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{Consistency, LeaseId, LeaseTerms, Need, Ttl};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

/// etcd raises shorter TTLs to this one with its default timeouts, and its clients renew at most twice a second.
const TTL_SECONDS_MIN: i64 = 2;

/// With the id 0, the lease gets a random one.
pub(super) fn terms(call: &Call, id: i64, seconds: i64) -> Result<LeaseTerms, Error> {
    let ttl =
        Ttl::try_from(seconds.max(TTL_SECONDS_MIN).cast_unsigned()).map_err(|_| Error::TTL_TOO_LARGE)?;
    Ok(call.caller.new_lease(LeaseId::new(id), ttl))
}

pub(crate) async fn grant(request: LeaseGrantRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    call.authorize([Need::NewLease])?;
    let terms = terms(call, request.id, request.ttl)?;
    begin_write(call, terms.id).await?;
    let ttl = terms.ttl.seconds().cast_signed();
    let (id, revision) = leases::grant(&call.worker.node, terms, None, call.deadline).await?;
    Ok(call.reply(&LeaseGrantResponse { header: call.worker.header(revision), id: id.get(), ttl }))
}

pub(crate) async fn revoke(request: LeaseRevokeRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let id = lease_id(request.id)?;
    begin_write(call, id).await?;
    let revision = owned_leases::revoke::<Error>(&call.worker.node, &call.caller, id, call.deadline).await?;
    Ok(call.reply(&LeaseRevokeResponse { header: call.worker.header(revision) }))
}

pub(crate) async fn time_to_live(request: LeaseTimeToLiveRequest, call: &Call) -> Result<AnswerBody, Error> {
    call.confirm_token().await?;
    let node = &call.worker.node;
    let describe = async {
        let LeaseTerms { id, ttl, .. } =
            owned_leases::find::<Error>(node, &call.caller, lease_id(request.id)?, call.deadline)
                .await?
                .terms;
        let remaining = leases::time_left(node, id, call.deadline).await?.remaining;
        let keys = if request.keys { readable_keys(call, id).await? } else { Vec::new() };
        Ok((remaining.as_secs().cast_signed(), ttl.seconds().cast_signed(), keys))
    };
    let (ttl, granted_ttl, keys) = if_alive(describe.await)?.unwrap_or((-1, 0, Vec::new()));
    let header = call.worker.header(node.revision());
    Ok(call.reply(&LeaseTimeToLiveResponse { header, id: request.id, ttl, granted_ttl, keys }))
}

async fn readable_keys(call: &Call, id: LeaseId) -> Result<Vec<Bytes>, Error> {
    if !call.client.outbox.has_room() {
        return Err(Error::TOO_MANY_REQUESTS);
    }
    let (mut keys, mut bytes, mut after) = (Vec::new(), 0, None);
    while bytes <= LIST_BYTES_MAX {
        let page = leases::keys(&call.worker.node, id, after, PAGE_ITEMS_MAX, call.deadline).await?;
        let Some(last) = page.last() else { return Ok(keys) };
        after = Some(last.clone());
        bytes += page.iter().map(|key| key.as_bytes().len()).sum::<usize>();
        keys.extend(page.into_iter().filter(|key| call.caller.may(&Need::ReadKey(key))).map(Bytes::from));
    }
    Err(Error::invalid(format!(
        "the keys of the lease have more than {LIST_BYTES_MAX} bytes: ask without keys"
    )))
}

pub(crate) async fn list(_: LeaseLeasesRequest, call: &Call) -> Result<AnswerBody, Error> {
    let revision = call.worker.node.freshen(Consistency::Linearizable.into(), call.deadline).await?;
    let (mut all, mut after) = (Vec::new(), None);
    while let page @ [.., last] = &leases::page(&call.worker.node, after, PAGE_ITEMS_MAX)[..] {
        all.extend(page.iter().map(|lease| LeaseStatus { id: lease.terms.id.get() }));
        after = Some(last.terms.id);
        yield_now().await;
    }
    call.client.outbox.wait_for_room().await;
    Ok(call.reply(&LeaseLeasesResponse { header: call.worker.header(revision), leases: all }))
}

async fn begin_write(call: &mut Call, id: LeaseId) -> Result<(), Error> {
    (call.is_write, call.names) = (true, vec![id.to_string()]);
    call.confirm_token().await
}

pub(super) fn lease_id(number: i64) -> Result<LeaseId, Error> {
    LeaseId::new(number).ok_or(Error::LEASE_NOT_FOUND)
}

pub(super) fn if_alive<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error == Error::LEASE_NOT_FOUND => Ok(None),
        other => other.map(Some),
    }
}
