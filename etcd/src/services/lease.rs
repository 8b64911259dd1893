//! The service `Lease`, without its stream of `keepalives`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use tokio::task::yield_now;
use vaultdb_actors::leases::{self, PAGE_ITEMS_MAX};
use vaultdb_edge::owned_leases;
use vaultdb_kv::limits::LIST_BYTES_MAX;
use vaultdb_kv::{Consistency, Key, Lease, LeaseId, LeaseStamp, LeaseTerms, Need, Ttl};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

/// etcd raises shorter TTLs to this one with its default timeouts, and its clients renew at most twice a second.
const TTL_SECONDS_MIN: i64 = 2;
/// More leases are listed in the order of their ids, because each would cost a question to the leader.
const SORTED_LEASES_MAX: usize = 1_000;
const SORT_TIME_MAX: Duration = Duration::from_secs(1);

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
    let (id, revision) = leases::grant(&call.writer(), terms, None, call.deadline).await?;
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
        let lease = leases::find(node, lease_id(request.id)?, call.deadline).await?;
        // Among users, etcd tells everybody the time, and the keys only to those who may read all of them.
        let is_among_users =
            call.caller.is_user() && leases::by_rules(node, |rules| rules.is_shared(&lease.terms));
        if !is_among_users {
            owned_leases::check_reader::<Error>(node, &call.caller, &lease, call.deadline).await?;
        }
        let LeaseTerms { id, ttl, .. } = lease.terms;
        let remaining = leases::time_left(node, id, call.deadline).await?.remaining;
        let mut keys = if request.keys { keys(call, id).await? } else { Vec::new() };
        if is_among_users {
            keys.iter().try_for_each(|key| call.caller.check(&Need::ReadKey(key)))?;
        } else {
            keys.retain(|key| call.caller.may(&Need::ReadKey(key)));
        }
        let keys = keys.into_iter().map(Bytes::from).collect();
        Ok((remaining.as_secs().cast_signed(), ttl.seconds().cast_signed(), keys))
    };
    let (ttl, granted_ttl, keys) = if_alive(describe.await)?.unwrap_or((-1, 0, Vec::new()));
    let header = call.worker.header(node.revision());
    Ok(call.reply(&LeaseTimeToLiveResponse { header, id: request.id, ttl, granted_ttl, keys }))
}

async fn keys(call: &Call, id: LeaseId) -> Result<Vec<Key>, Error> {
    if !call.client.outbox.has_room() {
        return Err(Error::TOO_MANY_REQUESTS);
    }
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut after = None;
    while bytes <= LIST_BYTES_MAX {
        let page = leases::keys(&call.worker.node, id, after, PAGE_ITEMS_MAX, call.deadline).await?;
        let Some(last) = page.last() else { return Ok(keys) };
        after = Some(last.clone());
        bytes += page.iter().map(|key| key.as_bytes().len()).sum::<usize>();
        keys.extend(page);
    }
    Err(Error::invalid(format!(
        "the keys of the lease have more than {LIST_BYTES_MAX} bytes: ask without keys"
    )))
}

pub(crate) async fn list(_: LeaseLeasesRequest, call: &Call) -> Result<AnswerBody, Error> {
    let revision = call.worker.node.read_barrier(Consistency::Linearizable.into(), call.deadline).await?;
    let mut all = Vec::new();
    let mut after = None;
    while let page @ [.., last] = &leases::page(&call.worker.node, after, PAGE_ITEMS_MAX)[..] {
        all.extend(page.iter().map(Lease::stamp));
        after = Some(last.terms.id);
        yield_now().await;
    }
    if all.len() <= SORTED_LEASES_MAX {
        all = by_expiry(call, all).await;
    }
    call.client.outbox.wait_for_room().await;
    let leases = all.into_iter().map(|lease| LeaseStatus { id: lease.id.get() }).collect();
    Ok(call.reply(&LeaseLeasesResponse { header: call.worker.header(revision), leases }))
}

/// Only the leader knows when a lease expires. One for which it names no time is about to end, and comes first.
async fn by_expiry(call: &Call, leases: Vec<LeaseStamp>) -> Vec<LeaseStamp> {
    let now = Instant::now();
    let deadline = now + (call.deadline.saturating_duration_since(now) / 2).min(SORT_TIME_MAX);
    let time_left = async |lease: LeaseStamp| {
        let time = leases::time_left(&call.worker.node, lease.id, deadline).await;
        (time.map_or(Duration::ZERO, |time| time.remaining), lease)
    };
    let times = join_all(leases.into_iter().map(time_left)).await;
    sort_roughly(times, now.elapsed())
}

/// The leader has read its clock at several moments within `uncertainty`, and may have started a timer only then. So leases that end
/// closer together than that are listed in the order of their grants.
fn sort_roughly(mut times: Vec<(Duration, LeaseStamp)>, uncertainty: Duration) -> Vec<LeaseStamp> {
    times.sort_unstable();
    for close in times.chunk_by_mut(|earlier, later| later.0 - earlier.0 <= uncertainty) {
        close.sort_by_key(|(_, lease)| lease.log_index);
    }
    times.into_iter().map(|(_, lease)| lease).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_that_end_at_nearly_the_same_time_keep_the_order_of_their_grants() {
        let times = [(1, 9_000), (2, 5_003), (3, 5_000), (4, 5_001), (5, 2_000)].map(|(log_index, ms)| {
            let id = LeaseId::new(-u64::cast_signed(log_index)).expect("not 0");
            (Duration::from_millis(ms), LeaseStamp { id, log_index })
        });
        let sorted = sort_roughly(times.to_vec(), Duration::from_millis(2));
        assert_eq!(sorted.iter().map(|lease| lease.log_index).collect::<Vec<_>>(), [5, 2, 3, 4, 1]);
    }
}
