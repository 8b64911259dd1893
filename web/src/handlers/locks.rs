//! Locks: `/v1/locks/{name}`.

use std::rc::Rc;
use std::time::Instant;

use actix_web::dev::Payload;
use serde::{Deserialize, Serialize};
use tokio::time::sleep_until;
use vaultdb_actors::locks::{self, Lock, LockOutcome, LockRequest};
use vaultdb_actors::{transact, Transacted, TxnOptions};
use vaultdb_client::LockHolder;
use vaultdb_kv::transaction::{OpAnswer, Operation};
use vaultdb_kv::{Consistency, KeySet, LeaseChoice, LeaseId, Need};

use crate::handlers::body::{read_body, SMALL_BODY};
use crate::handlers::leases::deadline;
use crate::pipeline::Pipeline;
use crate::problem::{Code, Problem};
use crate::request::json::{parse, DurationText};
use crate::request::key_path::{echo, key_from_path};
use crate::request::preconditions::refuse_preconditions;
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LockBody {
    ttl: Option<DurationText>,
    lease: Option<LeaseId>,
    #[serde(default)]
    holder: String,
}

#[derive(Serialize)]
struct LockView {
    locked: bool,
    #[serde(flatten)]
    holder: Option<LockHolder>,
    waiting: u64,
}

/// `?timeout=` limits only the wait for the lock, so that the shortest one still tries.
pub(crate) async fn acquire(worker: &Rc<Worker>, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let lock = writable_lock(&call)?;
    let permit = worker.shared.edge.admission.admit()?;
    let until = deadline(worker, &call)?;
    let limits = worker.shared.options.limits;
    let step_timeout = worker.shared.options.request_timeout;
    let body = read_body(worker, &call, payload, SMALL_BODY, &permit, call.started + step_timeout).await;
    let LockBody { ttl, lease, holder } = body.and_then(|body| parse(&body))?;
    let lease = call.choose_lease(lease, ttl.map(|text| text.0.parse()).transpose()?)?;
    let lease = lease
        .ok_or_else(|| Problem::new(Code::InvalidJson, r#"give a ttl or a lease, as in {"ttl":"30s"}"#))?;
    if let LeaseChoice::Existing(id) = lease {
        call.check_attach(worker, [id], call.started + step_timeout).await?;
    }
    call.caller.depend_on_lock(lock.clone());
    let id = lease.id();
    let held_by = format!("another key with the prefix {}", echo(&lock.0.lower));
    let waiter = worker.clone();
    let caller = call.caller.clone();
    // A client that has closed its sending side is probably gone, and would block the lock for a whole TTL.
    let pipeline = Pipeline::of(call.http);
    let give_up = async move {
        tokio::select! {
            () = sleep_until(until.into()) => {}
            () = waiter.stops_serving() => {}
            () = pipeline.input_ended() => {}
            () = caller.ended(&waiter.node) => {}
        }
    };
    let request = LockRequest { lock, lease, limits, step_timeout };
    match locks::acquire(&call.writer(worker), request, (holder.into(), permit), give_up).await? {
        LockOutcome::Acquired { fence, revision, .. } => {
            Ok(Reply::json_line(format!("{{\"lease\":\"{id}\",\"fence\":{fence}}}")).at(revision))
        }
        LockOutcome::GaveUp if Instant::now() < until && !Pipeline::of(call.http).has_input_ended() => {
            worker.check_serves(call.route)?;
            call.caller.recheck(&worker.node).await?;
            Err(Problem::new(Code::Starting, "this node is stopping: wait for the lock on another one"))
        }
        LockOutcome::GaveUp => Err(Problem::new(Code::Locked, format!("the lock is held by {held_by}"))),
        LockOutcome::Removed => Err(Problem::new(
            Code::Locked,
            "the request was removed from the queue: its lease ended, or its key was deleted",
        )),
    }
}

pub(crate) async fn release(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let lock = writable_lock(&call)?;
    let lease = call.params()?.lease.ok_or_else(|| Problem::parameter("lease", "is required"))?;
    let Transacted { revision, answer, .. } =
        run(worker, &call, Operation::delete(KeySet::One(lock.key(lease)?))).await?;
    let released = matches!(answer.results[..], [(_, OpAnswer::Deleted { count: 1, .. })]);
    Ok(Reply::json_line(format!("{{\"released\":{released},\"revision\":{revision}}}")).at(revision))
}

pub(crate) async fn get(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let lock = Lock::named(key_from_path(call.raw_key)?.as_bytes());
    call.caller.check(&Need::ReadRange(&lock.0))?;
    let mut read = run(worker, &call, Operation::Get(lock.holder())).await?;
    let mut found = read.last_found();
    let holder = found.items.pop().map(|(_, key)| LockHolder {
        lease: key.lease,
        fence: key.created,
        holder: String::from_utf8_lossy(&key.value).into_owned(),
    });
    let view = LockView { locked: holder.is_some(), holder, waiting: found.count.saturating_sub(1) };
    Ok(Reply::json(&view).at(read.revision).of_read(Consistency::Linearizable))
}

fn writable_lock(call: &Call<'_>) -> Result<Lock, Problem> {
    let lock = Lock::named(key_from_path(call.raw_key)?.as_bytes());
    call.caller.check(&Need::WriteRange(&lock.0))?;
    call.caller.check(&Need::ReadRange(&lock.0))?;
    refuse_preconditions(call.http.headers()).map(|()| lock)
}

async fn run(worker: &Worker, call: &Call<'_>, operation: Operation) -> Result<Transacted, Problem> {
    let _permit = worker.shared.edge.admission.admit()?;
    Ok(transact(&call.writer(worker), operation.into(), TxnOptions::default(), deadline(worker, call)?)
        .await?)
}
