//! `POST /v1/txn`, and two routes that are transactions of one operation: `DELETE /v1/kv?prefix=` and `POST /v1/incr/{key}`.

use std::time::Instant;

use actix_web::dev::Payload;
use vaultdb_actors::{leases, transact, Transacted, TxnOptions};
use vaultdb_client::{Counted, DeletedKeys, Entry, OpResult, TxnResponse};
use vaultdb_kv::limits::{LIST_BYTES_MAX, VALUE_BYTES_MAX_MAX};
use vaultdb_kv::transaction::{Attach, Compare, Found, OpAnswer, Operation, Txn};
use vaultdb_kv::{
    Consistency, IdempotencyKey, Key, KeySet, ReadError, Refusal, Revision, Ttl, TxnError, WriteError,
};

use crate::audit_log::{name_of_keys, note_names};
use crate::handlers::body::{read_body, BodyLimit, NO_BODY};
use crate::handlers::keys::{explain_unknown, json_body_limit, redirect_to_leader};
use crate::problem::Problem;
use crate::request::key_path::key_from_path;
use crate::request::preconditions::Preconditions;
use crate::request::query::{decode, find, find_prefix_or_all, Ack};
use crate::request::txn_json::{keys_with_prefix, parse_txn};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

/// What one transaction may read: the largest value and a page of a listing.
const RESULTS_BYTES_MAX: usize = VALUE_BYTES_MAX_MAX + LIST_BYTES_MAX;
/// The results, and their JSON, which can take six times as much.
const RESULT_COPIES: usize = 7;

/// A short lease may end before its counter is written, if a node fails in between.
const LEASES_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TxnKind {
    InBody,
    DeletePrefix,
    Increment,
}

pub(crate) async fn run(
    worker: &Worker,
    call: Call<'_>,
    payload: Payload,
    kind: TxnKind,
) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let (params, headers, limits) = (call.params()?, call.http.headers(), worker.shared.options.limits);
    let idempotency_key = Preconditions::read(headers)?.into_idempotency_key()?;
    if params.ack == Some(Ack::Leader) {
        return Err(Problem::parameter(
            "ack",
            "must be majority: the result is only known once the write is applied",
        ));
    }
    let deadline = call.deadline(worker, &params);
    if params.redirect == Some(true)
        && let Some(redirect) = redirect_to_leader(worker, &call, deadline).await?
    {
        return Ok(redirect);
    }
    let body_limit = match kind {
        TxnKind::Increment => BodyLimit { noun: "the amount into the query, as in ?by=5", ..NO_BODY },
        TxnKind::InBody | TxnKind::DeletePrefix => json_body_limit(&limits),
    };
    let body = read_body(worker, &call, payload, body_limit, &permit, deadline).await?;
    let txn = match kind {
        TxnKind::InBody => parse_txn(&body)?,
        TxnKind::DeletePrefix => prefix_deletion(&call)?,
        TxnKind::Increment => increment(&call)?,
    };
    drop(body);
    txn.needs().try_for_each(|need| call.caller.check(&need))?;
    call.check_attach(worker, txn.attached_leases(), deadline).await?;
    if worker.shared.edge.audit_log.has_writes() {
        note_names(call.http, txn.operations().filter_map(written_name).collect());
    }
    let (is_read_only, has_idempotency_key) = (txn.is_read_only(), idempotency_key.is_some());
    let options = TxnOptions {
        limits,
        idempotency_key,
        results_bytes_max: RESULTS_BYTES_MAX,
        copies: RESULT_COPIES,
        ..TxnOptions::default()
    };
    let scan_deadline = call.scan_deadline(worker, &params);
    let done = match (params.ttl, &txn.success[..]) {
        (Some(ttl), [Operation::Increment { key, by }]) if kind == TxnKind::Increment => {
            Box::pin(increment_expiring(worker, &call, (key, *by, ttl), options, deadline)).await
        }
        _ => transact(&call.writer(worker), txn, options, scan_deadline).await,
    };
    let done = done.map_err(|error| explain_unknown(error, has_idempotency_key))?;
    let reply = reply(done, kind);
    Ok(if is_read_only { reply.of_read(Consistency::Linearizable) } else { reply })
}

fn prefix_deletion(call: &Call<'_>) -> Result<Txn, Problem> {
    let prefix = find_prefix_or_all(call.http.uri().query())?;
    Ok(Operation::delete(keys_with_prefix(prefix)?).into())
}

fn increment(call: &Call<'_>) -> Result<Txn, Problem> {
    let invalid = |_| Problem::parameter("by", "must be an integer of at most 64 bits");
    let by = find(call.http.uri().query(), "by", |text| decode(text)?.parse().map_err(invalid))?;
    Ok(Operation::Increment { key: key_from_path(call.raw_key)?, by: by.unwrap_or(1) }.into())
}

fn written_name(operation: &Operation) -> Option<String> {
    match operation {
        Operation::Set { key, .. } | Operation::Increment { key, .. } => {
            Some(name_of_keys(&KeySet::One(key.clone())))
        }
        Operation::Delete { keys, .. } => Some(name_of_keys(keys)),
        Operation::Get(_) | Operation::Txn(_) => None,
    }
}

/// The reservation ends after the JSON is made.
fn reply(Transacted { revision, answer, reservation: _reservation }: Transacted, kind: TxnKind) -> Reply {
    let results = results(answer.results);
    let reply = match (kind, &results[..]) {
        (TxnKind::DeletePrefix, &[OpResult::Delete { deleted }]) => {
            Reply::json(&DeletedKeys { deleted, revision })
        }
        (TxnKind::Increment, &[OpResult::Incr { value }]) => Reply::json(&Counted { value, revision }),
        _ => Reply::json(&TxnResponse { succeeded: answer.succeeded, revision, results }),
    };
    reply.at(revision)
}

fn results(answers: Vec<(Revision, OpAnswer)>) -> Vec<OpResult> {
    let convert = |(_, answer)| match answer {
        OpAnswer::Set { .. } => OpResult::Set {},
        OpAnswer::Deleted { count, .. } => OpResult::Delete { deleted: count },
        OpAnswer::Found(Found { items, count, .. }) => {
            let items = items.into_iter().map(|(key, found)| Entry { key: key.into(), found: found.into() });
            OpResult::Get { items: items.collect(), count }
        }
        OpAnswer::Incremented { value } => OpResult::Incr { value },
        OpAnswer::Txn(nested) => {
            OpResult::Txn { succeeded: nested.succeeded, results: results(nested.results) }
        }
    };
    answers.into_iter().map(convert).collect()
}

/// Increments with `ttl`. The write that creates the counter also attaches its lease.
/// A counter that exists costs one write and no lease.
/// Each step has an idempotency key of its own, so a repeated request takes the same steps and gets the same answers.
async fn increment_expiring(
    worker: &Worker,
    call: &Call<'_>,
    (key, by, ttl): (&Key, i64, Ttl),
    options: TxnOptions,
    deadline: Instant,
) -> Result<Transacted, TxnError> {
    let node = call.writer(worker);
    let key_of = |step: (&str, usize)| options.idempotency_key.as_ref().map(|key| key.derive(&step));
    let increment_or = async |create: Option<Operation>, idempotency_key: Option<IdempotencyKey>| {
        let txn = Txn {
            compare: vec![Compare::unchanged(key.clone(), None)],
            success: create.into_iter().collect(),
            failure: vec![Operation::Increment { key: key.clone(), by }],
        };
        transact(&node, txn, TxnOptions { idempotency_key, ..options.clone() }, deadline).await
    };
    let first = increment_or(None, options.idempotency_key.clone()).await?;
    if !first.answer.succeeded {
        return Ok(first);
    }
    for round in 0..LEASES_MAX {
        let terms = call.caller.new_lease(None, ttl);
        let (lease, _) = leases::grant_implicit(&node, terms, key_of(("grant", round)), deadline).await?;
        let value = Some(by.to_string().into());
        let create =
            Operation::Set { key: key.clone(), value, lease: Attach::To(Some(lease)), with_before: false };
        match increment_or(Some(create), key_of(("create", round))).await {
            Ok(mut done) if done.answer.succeeded => {
                done.answer.results = vec![(done.revision, OpAnswer::Incremented { value: by })];
                return Ok(done);
            }
            Err(TxnError::Read(ReadError::Refused(Refusal::LeaseNotFound))) => {}
            // Only after an answer from the log is it certain that no repetition has used the lease. If this fails, it expires.
            result @ (Ok(_) | Err(TxnError::Write(WriteError::OverQuota(_)))) => {
                let _ = leases::revoke(&node, lease, deadline).await;
                return result;
            }
            Err(error) => return Err(error),
        }
    }
    Err(ReadError::from(Refusal::LeaseNotFound).into())
}
