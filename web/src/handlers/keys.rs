//! Reads and writes of keys: `/key`, `/key/{key}`, `/v1/kv/{key}`.

use std::time::{Duration, Instant};

use actix_web::dev::Payload;
use actix_web::http::header::{HeaderValue, LOCATION};
use actix_web::http::StatusCode;
use actix_web::HttpMessage;
use bytes::Bytes;
use tokio::time::sleep_until;
use vaultdb_actors::{replicate, WorkerHandle};
use vaultdb_edge::Permit;
use vaultdb_kv::limits::{BATCH_BYTES_MAX, KEY_BYTES_MAX};
use vaultdb_kv::{
    failpoint, Applied, ApplyResult, Consistency, Key, LeaseChoice, Limits, Need, Revision, Versioned, Write,
    WriteError,
};

use crate::audit_log::note_names;
use crate::handlers::body::{read_body, BodyLimit};
use crate::handlers::{early_ack, history};
use crate::pipeline::SharedConfirmation;
use crate::problem::{Code, Effect, Problem};
use crate::request::json::parse_pairs;
use crate::request::key_path::{echo, key_from_path, text_key_from_path};
use crate::request::preconditions::{is_not_modified, Preconditions};
use crate::request::query::Ack;
use crate::response::reply::{Content, Media, Reply};
use crate::worker::{Call, Worker};

/// Bytes of JSON for one byte of a key or value: clients may write `é`, two bytes, as `\u00e9`. A batch at its
/// limit that consists of control characters takes twice that and is refused.
const JSON_ESCAPE_FACTOR: usize = 3;
/// Bytes for braces, quotes, commas and white space around the pairs.
const JSON_FRAME_BYTES: usize = 64 * 1024;
/// How often a write that is to be redirected checks whether the election has ended.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// `POST /key`: all pairs in one atomic write.
    SetPairs,
    /// `PUT /v1/kv/{key}`: the body is the value.
    PutValue,
    /// `DELETE /v1/kv/{key}`
    Delete,
    /// `DELETE /key/{key}`
    DeleteText,
}

pub(crate) async fn write(
    worker: &Worker,
    call: Call<'_>,
    payload: Payload,
    kind: WriteKind,
) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let params = call.params()?;
    let preconditions = Preconditions::read(call.http.headers())?;
    let ack = params.ack.unwrap_or(Ack::Majority);
    let lease = call.choose_lease(params.lease, params.ttl)?;
    if ack == Ack::Leader && !(preconditions.is_empty() && lease.is_none()) {
        // All are checked when the write is applied, long after the answer.
        let reason = "leader cannot be combined with a condition, a lease or an Idempotency-Key";
        return Err(Problem::parameter("ack", reason));
    }
    let deadline = call.deadline(worker, &params);
    if params.redirect == Some(true)
        && let Some(redirect) = Box::pin(redirect_to_leader(worker, &call, deadline)).await?
    {
        return Ok(redirect);
    }
    failpoint::reach("write-received");
    let write = match kind {
        WriteKind::SetPairs => {
            preconditions.refuse_conditions()?;
            read_pairs(worker, &call, payload, &permit, deadline).await?
        }
        WriteKind::PutValue => read_value(worker, &call, payload, lease, &permit, deadline).await?,
        WriteKind::Delete | WriteKind::DeleteText => {
            // As for reads: see `Router::serve`.
            drop(payload);
            let key = if kind == WriteKind::Delete { key_from_path } else { text_key_from_path };
            Write::Delete { key: key(call.raw_key)? }
        }
    };
    if preconditions.has_conditions() {
        // The outcome tells the revision of the key.
        call.caller.check(&Need::ReadKey(&key_from_path(call.raw_key)?))?;
    }
    if let Write::SetLeased { lease: LeaseChoice::Existing(id), .. } = write {
        call.check_attach(worker, [id], deadline).await?;
    }
    if ack == Ack::Leader {
        return early_ack::accept(&call.writer(worker), write, deadline).await;
    }
    let Applied { revision, result } = submit(&call.writer(worker), write, preconditions, deadline).await?;
    let (json, lease) = match result {
        ApplyResult::Deleted { existed } => {
            (format!("{{\"deleted\":{existed},\"revision\":{revision}}}"), None)
        }
        ApplyResult::Leased { id } => (format!("{{\"revision\":{revision},\"lease\":\"{id}\"}}"), Some(id)),
        _ => (format!("{{\"revision\":{revision}}}"), None),
    };
    let mut reply = Reply::json_line(json).at(revision).with_lease(lease);
    // Clients use it for the next compare-and-set.
    reply.etag = (kind == WriteKind::PutValue).then_some(revision);
    Ok(reply)
}

pub(crate) fn json_body_limit(limits: &Limits) -> BodyLimit {
    let pairs_bytes_max = BATCH_BYTES_MAX.max(KEY_BYTES_MAX + limits.value_bytes_max);
    BodyLimit {
        bytes_max: pairs_bytes_max * JSON_ESCAPE_FACTOR + JSON_FRAME_BYTES,
        code: Code::BatchTooLarge,
        noun: "the JSON of the write",
    }
}

async fn read_pairs(
    worker: &Worker,
    call: &Call<'_>,
    payload: Payload,
    permit: &Permit,
    deadline: Instant,
) -> Result<Write, Problem> {
    let limits = &worker.shared.options.limits;
    let body = read_body(worker, call, payload, json_body_limit(limits), permit, deadline).await?;
    let pairs = parse_pairs(&body, limits)?;
    pairs.iter().try_for_each(|(key, _)| call.caller.check(&Need::WriteKey(key)))?;
    if worker.shared.edge.audit_log.has_writes() {
        let name = |(key, _): &(Key, _)| String::from_utf8_lossy(key.as_bytes()).into_owned();
        note_names(call.http, pairs.iter().map(name).collect());
    }
    Ok(Write::Set { pairs })
}

async fn read_value(
    worker: &Worker,
    call: &Call<'_>,
    payload: Payload,
    lease: Option<LeaseChoice>,
    permit: &Permit,
    deadline: Instant,
) -> Result<Write, Problem> {
    let key = key_from_path(call.raw_key)?;
    let limit = BodyLimit {
        bytes_max: worker.shared.options.limits.value_bytes_max,
        code: Code::ValueTooLarge,
        noun: "the value",
    };
    let mut value = read_body(worker, call, payload, limit, permit, deadline).await?;
    value.shrink_to_fit();
    let pairs = vec![(key, value.into())];
    Ok(match lease {
        None => Write::Set { pairs },
        Some(lease) => Write::SetLeased { pairs, lease },
    })
}

/// Replicates a write. A failed condition and a reused idempotency key are errors.
async fn submit(
    writer: &WorkerHandle,
    write: Write,
    preconditions: Preconditions,
    deadline: Instant,
) -> Result<Applied, Problem> {
    let has_idempotency_key = preconditions.has_idempotency_key();
    let is_leased = matches!(write, Write::SetLeased { .. });
    let command = preconditions.into_command(write);
    let applied = match is_leased {
        true => Box::pin(replicate(writer, command, deadline)).await,
        false => writer.submit(command, deadline).await.map(|done| done.applied).map_err(Into::into),
    };
    let applied = applied.map_err(|error| explain_unknown(error, has_idempotency_key))?;
    let (code, etag, detail) = match applied.result {
        ApplyResult::ConditionFailed { current: Some(revision) } => {
            let detail = format!("the condition failed: the key is at revision {revision}");
            (Code::PreconditionFailed, Some(revision), detail.into())
        }
        ApplyResult::ConditionFailed { current: None } => {
            (Code::PreconditionFailed, None, "the condition failed: the key does not exist".into())
        }
        ApplyResult::IdempotencyKeyReused => (
            Code::IdempotencyKeyReused,
            None,
            "this Idempotency-Key was already used for a different request".into(),
        ),
        ApplyResult::Refused(refusal) => return Err(Problem::from(refusal).of_write()),
        ApplyResult::ResponseDiscarded => return Err(WriteError::response_discarded().into()),
        ApplyResult::OverQuota(exceeded) => (Code::OverQuota, None, exceeded.to_string().into()),
        ApplyResult::None
        | ApplyResult::Set
        | ApplyResult::Deleted { .. }
        | ApplyResult::NodeRegistered { .. }
        | ApplyResult::Token(_)
        | ApplyResult::Users(_)
        | ApplyResult::Txn(_)
        | ApplyResult::Leased { .. }
        | ApplyResult::Revoked { .. }
        | ApplyResult::Follow(_) => {
            failpoint::reach("answer-unwritten");
            return Ok(applied);
        }
    };
    let problem = Problem { code, detail, etag, ..Problem::new(code, "") };
    Err(problem.of_write().at(applied.revision))
}

/// Adds to an unknown outcome how the client can find it out.
pub(crate) fn explain_unknown(error: impl Into<Problem>, has_idempotency_key: bool) -> Problem {
    let mut problem: Problem = error.into();
    if problem.applied == Some(Effect::Unknown) {
        problem.detail.to_mut().push_str(match has_idempotency_key {
            true => "; a retry with the same Idempotency-Key within ten minutes is applied at most once",
            false => "; only a write with an Idempotency-Key can be repeated safely",
        });
    }
    problem
}

/// Answers 307 with the leader's address. `None` if the write should be done here: this node leads, or the
/// leader has no HTTP address, in which case forwarding still serves the client.
pub(crate) async fn redirect_to_leader(
    worker: &Worker,
    call: &Call<'_>,
    deadline: Instant,
) -> Result<Option<Reply>, Problem> {
    let leadership = loop {
        let leadership = worker.node.leadership();
        if leadership.is_local || leadership.leader.is_some() {
            break leadership;
        }
        let now = Instant::now();
        if now >= deadline {
            return Err(WriteError::NoLeader.into());
        }
        sleep_until(deadline.min(now + LEADER_POLL_INTERVAL).into()).await;
    };
    let leader = leadership.leader.as_ref().filter(|_| !leadership.is_local);
    let Some(leader) = leader.filter(|leader| !leader.addr.http.is_empty()) else {
        return Ok(None);
    };
    let target = call.http.uri().path_and_query().map_or("/", |target| target.as_str());
    let scheme = if worker.shared.options.tls.is_some() { "https" } else { "http" };
    let location = format!("{scheme}://{}{target}", leader.addr.http);
    let Ok(header) = HeaderValue::from_str(&location) else {
        return Ok(None);
    };
    let body = serde_json::json!({ "leader": leader.name, "location": location });
    let reply = Reply { status: StatusCode::TEMPORARY_REDIRECT, ..Reply::json(&body) };
    Ok(Some(reply.with_header(LOCATION, header)))
}

/// A key that exists.
struct Found {
    consistency: Consistency,
    /// Revision of the store.
    revision: Revision,
    stored: Versioned,
}

impl Found {
    fn reply(self, media: Media, content: Content) -> Reply {
        let mut reply = Reply::new(media, content).at(self.revision).of_read(self.consistency);
        reply.etag = Some(self.stored.revision);
        reply.lineage = Some((self.stored.created, self.stored.version));
        reply.with_lease(self.stored.lease)
    }

    fn not_modified(self, media: Media) -> Reply {
        Reply { status: StatusCode::NOT_MODIFIED, ..self.reply(media, Content::Omitted) }
    }
}

/// `GET /v1/kv/{key}`: the value's bytes.
pub(crate) async fn get_value(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (_, found) = read(worker, &call, key_from_path).await?;
    if is_not_modified(call.http.headers(), found.stored.revision) {
        return Ok(found.not_modified(Media::Raw));
    }
    let value = found.stored.value.clone();
    Ok(found.reply(Media::Raw, Content::Bytes(value)))
}

/// `GET /key/{key}`: `{"key":"value"}`.
pub(crate) async fn get_json(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (key, found) = read(worker, &call, text_key_from_path).await?;
    if is_not_modified(call.http.headers(), found.stored.revision) {
        return Ok(found.not_modified(Media::Json));
    }
    if let Some(json) = pair_json(key.as_bytes(), &found.stored.value) {
        return Ok(found.reply(Media::Json, Content::Bytes(json)));
    }
    let key = echo(key.as_bytes());
    let detail = format!("the value of {key} is not UTF-8, which JSON needs: use /v1/kv/{{key}}");
    Err(Problem::new(Code::NotText, detail).of_read(found.consistency).at(found.revision))
}

async fn read(
    worker: &Worker,
    call: &Call<'_>,
    parse_key: fn(&str) -> Result<Key, Problem>,
) -> Result<(Key, Found), Problem> {
    let params = call.params()?;
    let _permit = worker.admit_read(&params)?;
    let mut freshness = params.freshness(worker.shared.options.read_consistency)?;
    let consistency = freshness.consistency;
    let key = parse_key(call.raw_key).map_err(|problem| problem.of_read(consistency))?;
    let deadline = call.deadline(worker, &params);
    let shared = call.http.extensions_mut().remove::<SharedConfirmation>();
    let shared = shared.filter(|_| consistency == Consistency::Linearizable && params.revision.is_none());
    if let Some(revision) = shared.as_ref().and_then(SharedConfirmation::revision) {
        freshness.min_revision = freshness.min_revision.max(Some(revision));
        freshness.consistency = Consistency::Stale;
    }
    let answer = match params.revision {
        // Boxed, so that the future of an ordinary read stays small.
        Some(revision) => {
            Box::pin(history::read_at(worker, key.clone(), revision, freshness, deadline)).await
        }
        None => worker.node.read(key.clone(), freshness, deadline).await.map_err(Problem::from),
    };
    let answer = answer.map_err(|problem| problem.of_read(consistency))?;
    if let Some(shared) = shared {
        shared.record(answer.revision);
    }
    let revision = answer.revision;
    match answer.found {
        Some(stored) => Ok((key, Found { consistency, revision, stored })),
        None => {
            let detail = format!("the key {} does not exist", echo(key.as_bytes()));
            Err(Problem::new(Code::KeyNotFound, detail).of_read(consistency).at(revision))
        }
    }
}

/// `{"key":"value"}`, or `None` if one of them is not UTF-8.
fn pair_json(key: &[u8], value: &[u8]) -> Option<Bytes> {
    let (key, value) = (std::str::from_utf8(key).ok()?, std::str::from_utf8(value).ok()?);
    let mut json = Vec::with_capacity(key.len() + value.len() + 8);
    json.push(b'{');
    serde_json::to_writer(&mut json, key).expect("a string always serializes");
    json.push(b':');
    serde_json::to_writer(&mut json, value).expect("a string always serializes");
    json.extend_from_slice(b"}\n");
    Some(json.into())
}
