//! The stream `LeaseKeepAlive`. A client renews all its leases on one stream.
//!
//! Invariant: a keepalive that has to wait delays the others by [`PATIENCE`] at most. Until then, answers keep their order.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join_all, maybe_done, LocalBoxFuture, MaybeDone};
use futures::stream::{try_unfold, unfold, Fuse, FuturesUnordered, LocalBoxStream};
use futures::{FutureExt, StreamExt};
use tokio::time::timeout;
use vaultdb_actors::fairness::stopwatch;
use vaultdb_actors::{leader_lost, LEADERLESS_BRIEFLY};
use vaultdb_edge::owned_leases;
use vaultdb_kv::LeaseTime;

use super::lease::{if_alive, lease_id};
use crate::answer::AnswerBody;
use crate::backlog::{Backlog, Held};
use crate::call::Call;
use crate::error::Error;
use crate::outbox::Unsent;
use crate::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use crate::request_body::RequestBody;
use crate::requests::Requests;
use crate::stream;
use crate::wire::Wire;

/// Keepalives of one stream that are answered together.
const BATCH_MAX: usize = 1_024;
/// How long a batch waits for its slowest keepalive, such as that of a lease which is about to end.
const PATIENCE: Duration = Duration::from_millis(250);
/// With this many keepalives that take longer, the stream reads no further ones.
const LATE_MAX: usize = 1_024;
/// The memory of a keepalive in flight.
const RENEWAL_BYTES: usize = 1_536;

type Request = Result<LeaseKeepAliveRequest, Error>;
/// Ends by the deadline of its call.
type Renewal = LocalBoxFuture<'static, Result<Vec<u8>, Error>>;

pub(crate) async fn open(body: RequestBody, call: &Call) -> Result<AnswerBody, Error> {
    // Each keepalive is checked by itself.
    call.caller.depend_on(|_| true);
    let next = async |mut requests: Requests| Ok(requests.next().await?.map(|request| (request, requests)));
    let requests = try_unfold(Requests::new(call, body), next).boxed_local().fuse();
    let in_flight = Backlog::new(call.worker.keepalive_pool.clone());
    let session = Session { opener: call.follow_up(), requests, late: FuturesUnordered::new(), in_flight };
    let answers = unfold(session, async |mut session| Some((session.next().await.transpose()?, session)));
    let mut answers = Box::pin(answers.peekable());
    if call.wire == Wire::Json {
        // Patroni takes a status 200 without a TTL for the end of its lease.
        let limit = 2 * call.worker.shared.options.request_timeout;
        if let Ok(Some(Err(error))) = timeout(limit, answers.as_mut().peek()).await {
            return Err(error.clone());
        }
    }
    stream::answer(call, answers)
}

struct Session {
    opener: Call,
    requests: Fuse<LocalBoxStream<'static, Request>>,
    late: FuturesUnordered<Renewal>,
    in_flight: Rc<Backlog>,
}

impl Session {
    /// `None` once the client has closed its sending side and has all answers.
    async fn next(&mut self) -> Result<Option<Unsent>, Error> {
        loop {
            // Before the renewals, whose answers would be counted nowhere while they wait.
            self.opener.client.outbox.wait_for_own_room().await;
            let should_move = self.opener.requires_leader && !self.late.is_empty();
            let answers = tokio::select! {
                biased;
                Some(answer) = self.late.next() => self.with_other_late(answer),
                Some(first) = self.requests.next(), if self.late.len() < LATE_MAX => self.renew_all(first).await,
                // The client has to find another node before its leases expire. After "no leader" it would give them up.
                () = leader_lost(&self.opener.worker.node, LEADERLESS_BRIEFLY), if should_move => return Err(Error::TIMED_OUT),
                else => return Ok(None),
            };
            let answers = answers.map_err(|error| self.opener.for_client(error))?.concat();
            if !answers.is_empty() {
                return Ok(Some(self.opener.client.outbox.add(answers, None)));
            }
        }
    }

    fn with_other_late(&mut self, first: Result<Vec<u8>, Error>) -> Result<Vec<Vec<u8>>, Error> {
        let others = std::iter::from_fn(|| self.late.next().now_or_never().flatten());
        std::iter::once(first).chain(others).collect()
    }

    /// Adds the requests that have arrived. With little memory, batches get smaller, but no keepalive is refused.
    fn batch_from(&mut self, first: Request) -> Vec<(Request, Held)> {
        let next =
            || if self.in_flight.check_room().is_ok() { self.requests.next().now_or_never()? } else { None };
        let requests = std::iter::once(first).chain(std::iter::from_fn(next)).take(BATCH_MAX);
        requests.map(|request| (request, self.in_flight.hold(RENEWAL_BYTES))).collect()
    }

    async fn renew_all(&mut self, first: Request) -> Result<Vec<Vec<u8>>, Error> {
        let batch = self.batch_from(first);
        let mut call = self.opener.follow_up();
        // The task has served the earlier batches, too.
        stopwatch::take();
        let answers = async {
            // Not `confirm_token`, which waits until this node has applied all entries (ADR 16).
            call.admit().await?;
            let shared = call.shared();
            let renew = |(request, held)| maybe_done(answer(shared.clone(), request, held).boxed_local());
            let mut renewals: Vec<_> = batch.into_iter().map(renew).collect();
            drop(timeout(PATIENCE, join_all(&mut renewals)).await);
            let mut answers = Vec::new();
            for mut renewal in renewals {
                answers.extend(Pin::new(&mut renewal).take_output());
                if let MaybeDone::Future(late) = renewal {
                    self.late.push(late);
                }
            }
            answers.into_iter().collect()
        };
        let answers = answers.await;
        call.end(answers)
    }
}

/// A lease that has ended has the TTL 0.
async fn answer(call: Rc<Call>, request: Request, _held: Held) -> Result<Vec<u8>, Error> {
    let LeaseKeepAliveRequest { id } = request?;
    let ttl = if_alive(renew(&call, id).await)?.map_or(0, |time| time.ttl.seconds().cast_signed());
    let header = call.worker.header(call.worker.node.revision());
    Ok(call.wire.encode_streamed(&LeaseKeepAliveResponse { header, id, ttl }))
}

async fn renew(call: &Call, id: i64) -> Result<LeaseTime, Error> {
    owned_leases::keep_alive(&call.worker.node, &call.caller, lease_id(id)?, call.deadline).await
}
