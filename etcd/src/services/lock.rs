//! The service `Lock`.

use bytes::Bytes;
use futures::future::OptionFuture;
use tokio::sync::oneshot;
use tokio::time::sleep_until;
use tonic::Code;
use vaultdb_actors::locks::{self, Lock, LockOutcome};
use vaultdb_edge::Permit;
use vaultdb_kv::transaction::Operation;
use vaultdb_kv::{Key, KeySet, LeaseChoice, LeaseId, Need, Revision};

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::v3electionpb::{CampaignRequest, LeaderKey};
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::services::{kv, lease};
use crate::stream;

/// Of the lease that a request without one gets, as in etcd.
const TTL_SECONDS_DEFAULT: i64 = 60;

pub(crate) async fn lock(
    LockRequest { name, lease }: LockRequest,
    call: &mut Call,
    permit: Option<Permit>,
) -> Result<AnswerBody, Error> {
    let (holder, revision) =
        acquire(CampaignRequest { name, lease, value: Bytes::new() }, call, permit).await?;
    Ok(call.reply(&LockResponse { header: call.worker.header(revision), key: holder.key }))
}

pub(crate) async fn unlock(request: UnlockRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let done = kv::run(call, Operation::delete(KeySet::One(Key::new(request.key)?)).into(), false).await?;
    Ok(call.reply(&UnlockResponse { header: call.worker.header(done.revision) }))
}

/// Waits for as long as the client does.
pub(super) async fn acquire(
    CampaignRequest { name, lease, value }: CampaignRequest,
    call: &mut Call,
    permit: Option<Permit>,
) -> Result<(LeaderKey, Revision), Error> {
    let lock = Lock::named(&name);
    // Waiting for a lock tells who holds it.
    call.authorize([Need::WriteRange(&lock.0), Need::ReadRange(&lock.0)])?;
    call.confirm_token().await?;
    call.check_attach(LeaseId::new(lease)).await?;
    call.caller.depend_on_lock(lock.clone());
    let lease = match LeaseId::new(lease) {
        Some(id) => LeaseChoice::Existing(id),
        None => LeaseChoice::New(lease::terms(call, 0, TTL_SECONDS_DEFAULT)?),
    };
    let (id, options) = (lease.id(), &call.worker.shared.options);
    let request =
        locks::LockRequest { lock, lease, limits: options.limits, step_timeout: options.request_timeout };
    let (ended, deadline, (tell, reason)) = (stream::ended(call), call.own_deadline, oneshot::channel());
    let give_up = async move {
        let timed_out = OptionFuture::from(deadline.map(|deadline| sleep_until(deadline.into())));
        tokio::select! {
            error = ended => drop(tell.send(error)),
            Some(()) = timed_out => {}
        }
    };
    let outcome =
        locks::acquire(&call.writer(), request, (value, permit), give_up).await.map_err(Error::from);
    if outcome == Err(Error::LEASE_NOT_FOUND) {
        // etcd loses the code in these services.
        return Err(Error { code: Code::Unknown, ..Error::LEASE_NOT_FOUND });
    }
    match outcome? {
        LockOutcome::Acquired { key, fence, revision } => {
            Ok((LeaderKey { name, key: key.into(), rev: fence.cast_signed(), lease: id.get() }, revision))
        }
        LockOutcome::GaveUp => Err(reason.await.unwrap_or(Error::DEADLINE_EXCEEDED)),
        LockOutcome::Removed => Err(Error::SESSION_EXPIRED),
    }
}
