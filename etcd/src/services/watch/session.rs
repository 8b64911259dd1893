//! One watch stream: answers its requests in order, and sends events between them.

use std::future::poll_fn;

use bytes::Bytes;
use tokio::task::consume_budget;
use tokio::time::{interval_at, Instant, Interval, MissedTickBehavior};
use tonic::Code;
use vaultdb_kv::{Consistency, KeySet, Need, ReadError, Refusal};

use super::large_revision::LargeRevision;
use super::notice::{Format, Notice, ENVELOPE_BYTES};
use super::watches::Watches;
use crate::call::Call;
use crate::error::Error;
use crate::outbox::Unsent;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use crate::request_body::RequestBody;
use crate::requests::Requests;
use crate::services::kv::request::{key_set, positive};

pub(super) struct Session {
    call: Call,
    requests: Requests,
    watches: Watches,
    progress_timer: Interval,
    /// Is sent next, for example after the confirmation of a watch whose start is compacted.
    compacted: Option<Notice>,
    /// Nothing else is sent until it is complete.
    large: Option<Box<LargeRevision>>,
    /// The size of the events that were put back for lack of room, or 0.
    put_back_bytes: usize,
}

impl Session {
    pub(super) fn new(call: Call, watches: Watches, body: RequestBody) -> Self {
        let period = call.worker.shared.options.progress_interval;
        let mut progress_timer = interval_at(Instant::now() + period, period);
        progress_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            requests: Requests::new(&call, body),
            call,
            watches,
            progress_timer,
            compacted: None,
            large: None,
            put_back_bytes: 0,
        }
    }

    /// `None` once no watch is left and the client can create none.
    pub(super) async fn next(&mut self) -> Result<Option<Unsent>, Error> {
        loop {
            // A busy stream leaves time to the other connections.
            consume_budget().await;
            if self.requests.have_ended && self.watches.is_empty() && self.compacted.is_none() {
                return Ok(None);
            }
            let notice_bytes = match self.large {
                // The parts of a large revision never use the connection's reserve.
                Some(_) => usize::MAX,
                None => ENVELOPE_BYTES + self.put_back_bytes,
            };
            self.call.client.outbox.wait_for_room_for_notice(notice_bytes).await;
            self.put_back_bytes = 0;
            if let Some(unsent) = self.next_message().await? {
                // Nothing that was written after a revocation reaches its token.
                self.call.caller.recheck(&self.call.worker.node).await?;
                return Ok(Some(unsent));
            }
        }
    }

    /// Events are encoded only if there is room for them. Otherwise they are put back, so that a waiting stream holds none.
    async fn next_message(&mut self) -> Result<Option<Unsent>, Error> {
        if let Some(large) = &mut self.large {
            let part = Box::pin(large.next(self.watches.get(large.watch_id()), &self.call)).await?;
            self.large.take_if(|large| large.is_complete());
            return Ok(part);
        }
        let notice = match self.compacted.take() {
            Some(compacted) => Some(compacted),
            None => self.step().await?,
        };
        let Some(mut notice) = notice else { return Ok(None) };
        notice.response.header = self.call.worker.header(notice.revision);
        let encode = || {
            self.call.client.outbox.add(notice.encode(self.call.wire), None).with_events(notice.events.len())
        };
        let Some(last) = notice.events.last() else { return Ok(Some(encode())) };
        let (id, revision, is_part) = (notice.response.watch_id, last.revision, last.is_continued());
        let event_bytes: usize = notice.events.iter().map(|event| event.bytes()).sum();
        if !is_part && self.call.client.outbox.has_room_for_notice(ENVELOPE_BYTES + event_bytes) {
            return Ok(Some(encode()));
        }
        let watch = self.watches.get(id);
        watch.put_back(std::mem::take(&mut notice.events));
        if is_part {
            match Box::pin(LargeRevision::begin(notice, revision, watch, &self.call)).await? {
                Ok(large) => self.large = Some(large.into()),
                Err(oldest) => {
                    self.watches.remove(id);
                    self.compacted = Some(Notice::compacted(id, oldest));
                }
            }
        } else {
            self.put_back_bytes = event_bytes;
        }
        Ok(None)
    }

    async fn step(&mut self) -> Result<Option<Notice>, Error> {
        if let Some(notice) = self.watches.report_progress(self.call.worker.node.revision()).await? {
            return Ok(Some(notice));
        }
        let has_requests = !self.requests.have_ended;
        let request = tokio::select! {
            notice = poll_fn(|cx| self.watches.poll_next(cx)) => return notice,
            _ = self.progress_timer.tick() => {
                self.watches.notify_idle();
                None
            }
            request = self.requests.next::<WatchRequest>(), if has_requests => request?,
        };
        match request.and_then(|request| request.request_union) {
            Some(request) => Box::pin(self.answer(request)).await,
            None => Ok(None),
        }
    }

    async fn answer(&mut self, request: RequestUnion) -> Result<Option<Notice>, Error> {
        let mut call = self.call.follow_up();
        let revision = call.worker.node.revision();
        match request {
            RequestUnion::CancelRequest(cancel) => {
                Ok(self.watches.remove(cancel.watch_id).then(|| Notice::canceled(cancel.watch_id, revision)))
            }
            RequestUnion::ProgressRequest(_) => {
                // A following cluster reports its own position, also without its source.
                let current = call
                    .worker
                    .node
                    .local_read_barrier(Consistency::Linearizable.into(), call.deadline)
                    .await;
                // Clients give all their watches up after any error but this one.
                call.end(current.map_err(|_| Error::NO_LEADER))?;
                self.watches.request_progress();
                Ok(None)
            }
            RequestUnion::CreateRequest(create) => {
                let created = self.create(&mut call, create).await;
                match call.end(created) {
                    // The other watches continue. Clients compare the reason with the text of a Go error.
                    Err(Error {
                        code:
                            code @ (Code::PermissionDenied
                            | Code::ResourceExhausted
                            | Code::InvalidArgument
                            | Code::FailedPrecondition),
                        text,
                    }) => Ok(Some(Notice::refused(
                        format!("rpc error: code = {code:?} desc = {text}"),
                        revision,
                    ))),
                    created => created.map(Some),
                }
            }
        }
    }

    async fn create(&mut self, call: &mut Call, create: WatchCreateRequest) -> Result<Notice, Error> {
        call.admit().await?;
        let key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key };
        let keys = key_set(key, &create.range_end)?;
        call.authorize([Need::read(&keys)])?;
        call.confirm_token().await?;
        let node = &call.worker.node;
        if matches!(&keys, KeySet::Range(bounds) if bounds.is_empty()) {
            return Ok(Notice::refused("mvcc: watcher range is empty", node.revision()));
        }
        let Some(id) = self.watches.choose_id(create.watch_id) else {
            return Ok(Notice::refused(
                "mvcc: duplicate watch ID provided on the WatchStream",
                node.revision(),
            ));
        };
        let start = (create.start_revision != 0).then(|| positive(create.start_revision).unwrap_or(1));
        let request = vaultdb_actors::WatchRequest {
            keys: keys.clone(),
            start,
            with_before: create.prev_kv,
            sets: !create.filters.contains(&FilterType::Noput.into()),
            deletes: !create.filters.contains(&FilterType::Nodelete.into()),
        };
        let watch = match vaultdb_actors::watch(node, request, call.deadline).await {
            Err(ReadError::Refused(Refusal::Compacted { oldest })) => {
                self.compacted = Some(Notice::compacted(id, oldest));
                return Ok(Notice::created(id, node.revision()));
            }
            watch => watch?,
        };
        let created = Notice::created(id, watch.created_at());
        let format = Format { with_before: create.prev_kv, in_fragments: create.fragment };
        self.watches.add(id, watch, keys, start.unwrap_or(0), format, create.progress_notify);
        // The stream checks these keys from now on. This covers the time since the request was admitted.
        call.caller.recheck(node).await?;
        Ok(created)
    }
}
