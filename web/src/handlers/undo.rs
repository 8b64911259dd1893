//! `POST /v1/undo`: gives the keys that differ between two revisions their earlier values, in as few transactions as possible.
//!
//! Invariants: a key is only written while it is as it was at the later revision, so a repeated request does no harm. Once a part
//! is applied, the answer is a report that lists it, whatever fails afterwards.

use std::time::Instant;

use actix_web::dev::Payload;
use vaultdb_actors::{read_history, transact, History, ReadFailure, TxnOptions};
use vaultdb_client::{Moment, PartError, Revisions, Times, UndoPart, UndoReport, WithTimes};
use vaultdb_kv::limits::{BATCH_BYTES_MAX, TXN_LIST_MAX};
use vaultdb_kv::transaction::{Compare, Operation, Txn};
use vaultdb_kv::{Consistency, Difference, Key, KeySet, Limits, Need, Revision, Versioned};

use crate::audit_log::{name_of_keys, note_names};
use crate::handlers::body::{read_body, NO_BODY};
use crate::problem::{Code, Effect, Problem};
use crate::request::history_query::HistoryParams;
use crate::request::key_path::echo;
use crate::request::preconditions::refuse_preconditions;
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

/// A part whose comparisons fail is planned again, which finds the key that changed, or that another attempt has restored it.
const PART_ATTEMPTS_MAX: usize = 4;

pub(crate) async fn undo(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let deadline = call.deadline(&call.params()?, worker.shared.options.request_timeout);
    let range = HistoryParams::parse(call.http.uri().query())?;
    range
        .prefix
        .as_ref()
        .ok_or_else(|| Problem::parameter("prefix", "is required; an empty one means all keys"))?;
    note_names(call.http, vec![name_of_keys(&range.all_keys())]);
    call.caller.check(&Need::write(&range.all_keys()))?;
    call.caller.check(&Need::read(&range.all_keys()))?;
    let to = range.to.ok_or_else(|| Problem::parameter("to", "is required, for example to=10m"))?;
    if matches!(to, Moment::Time(time) if time.as_second() <= 0) {
        return Err(Problem::parameter(
            "to",
            format!("is {to}, which is not after 1970-01-01: check the year"),
        ));
    }
    refuse_preconditions(call.http.headers())?;
    read_body(worker, &call, payload, NO_BODY, &permit, deadline).await?;
    // A part takes as much memory as the body of a write.
    permit.reserve_body(BATCH_BYTES_MAX)?;
    let wanted = range.clone();
    let resolve = move |history: &History<'_>| wanted.resolve(history);
    let (revisions, times) =
        read_history(&worker.node, Consistency::Linearizable.into(), deadline, resolve).await??;
    let Revisions { from, to } = revisions;
    if to > from {
        return Err(Problem::parameter(
            "to",
            format!("is revision {to}, but must not be after from, which is {from}"),
        ));
    }
    let report = UndoReport { from, to, ..UndoReport::default() };
    Undo { worker, call, deadline, range, revisions, report, reached: from, looks_up: true }.run(times).await
}

struct Undo<'a> {
    worker: &'a Worker,
    call: Call<'a>,
    deadline: Instant,
    range: HistoryParams,
    revisions: Revisions,
    report: UndoReport,
    /// A revision that includes all parts so far.
    reached: Revision,
    /// Whether the plan of a part reads its keys as they are now. After a part without changed keys, that is left to the comparisons.
    looks_up: bool,
}

impl Undo<'_> {
    async fn run(mut self, times: Times) -> Result<Reply, Problem> {
        let is_continuation = self.range.after.is_some();
        let result = self.apply_parts().await;
        let next = format!("/v1/undo?{}", self.range.continuation(self.revisions));
        let mut report = self.report;
        if let Err(mut problem) = result {
            let is_unknown = problem.applied == Some(Effect::Unknown);
            if is_unknown {
                problem.detail.to_mut().push_str(&format!("; it is safe to repeat it as POST {next}"));
            }
            if report.parts.is_empty() {
                return Err(problem);
            }
            let applied = if is_unknown { "unknown" } else { "no" }.into();
            report.error =
                Some(PartError { code: problem.code.name().into(), detail: problem.detail.into(), applied });
        }
        let before_parts = match is_continuation || report.already_undone > 0 {
            // Another request applied the first part, at some revision after this one.
            true => Some(report.from),
            false => report.parts.first().map(|first| first.revision - 1),
        };
        report.revert = before_parts.map(|to| Revisions { from: self.reached, to });
        report.next = (!report.complete).then_some(next);
        Ok(Reply::json(&WithTimes { answer: report, times }).at(self.reached))
    }

    async fn apply_parts(&mut self) -> Result<(), Problem> {
        let Call { started, caller, .. } = self.call;
        // A part that began just before the deadline would have an unknown outcome.
        let half_time = started + (self.deadline - started) / 2;
        self.apply_part().await?;
        while !self.report.complete && Instant::now() < half_time {
            caller.recheck(&self.worker.node).await?;
            self.apply_part().await?;
        }
        Ok(())
    }

    async fn apply_part(&mut self) -> Result<(), Problem> {
        let (node, revisions) = (&*self.call.writer(self.worker), self.revisions);
        for _ in 0..PART_ATTEMPTS_MAX {
            let (keys, looks_up) = (self.range.remaining_keys(), self.looks_up);
            let plan = move |history: &History<'_>| Part::plan(history, &keys, revisions, looks_up);
            let part = read_history(node, Consistency::Linearizable.into(), self.deadline, plan).await?;
            if let Some(key) = part.conflict {
                return Err(conflict(&format!("the key {}", echo(key.as_bytes())), revisions));
            }
            // `--max-txn-ops` limits only the transactions that clients compose.
            let limits = Limits { txn_list_max: TXN_LIST_MAX, ..self.worker.shared.options.limits };
            let options = TxnOptions { limits, ..TxnOptions::default() };
            let done = transact(node, part.txn, options, self.deadline).await?;
            self.looks_up = !done.answer.succeeded || part.already_undone > 0;
            if !done.answer.succeeded {
                continue;
            }
            let Part { restored, deleted, .. } = part;
            if restored + deleted > 0 {
                self.report.parts.push(UndoPart { revision: done.revision, restored, deleted });
            }
            self.report.already_undone += part.already_undone;
            self.report.leased += part.leased;
            self.report.complete = !part.has_more;
            self.range.after = part.last_key;
            self.reached = done.revision;
            return Ok(());
        }
        Err(conflict("a key", revisions))
    }
}

fn conflict(what: &str, Revisions { from, .. }: Revisions) -> Problem {
    Problem::new(
        Code::Conflict,
        format!("{what} was changed after revision {from}, and an undo does not overwrite that"),
    )
}

/// The first differences that fit into one transaction.
#[derive(Default)]
struct Part {
    txn: Txn,
    restored: u64,
    deleted: u64,
    already_undone: u64,
    leased: u64,
    /// A key that somebody has changed since.
    conflict: Option<Key>,
    last_key: Option<Key>,
    has_more: bool,
}

impl Part {
    fn plan(
        history: &History<'_>,
        keys: &KeySet,
        Revisions { from, to }: Revisions,
        looks_up: bool,
    ) -> Result<Self, ReadFailure> {
        let (differences, has_more) = history.diff(keys, to, from, TXN_LIST_MAX)?;
        let (mut part, mut bytes) = (Self { has_more, ..Self::default() }, 0);
        for Difference { key, before, after } in differences {
            // The key is in a comparison and in an operation.
            bytes += 2 * key.as_bytes().len() + before.as_ref().map_or(0, |old| old.value.len());
            if bytes > BATCH_BYTES_MAX && part.last_key.is_some() {
                return Ok(Self { has_more: true, ..part });
            }
            part.last_key = Some(key.clone());
            // Restoring such a key could bring back a lock of a dead client, and deleting it would take one from a live client.
            if before.iter().chain(&after).any(|state| state.lease.is_some()) {
                part.leased += 1;
                continue;
            }
            let now = if looks_up { history.key_at(&key, history.span().current)? } else { after.clone() };
            if now == after {
                part.add(key, before, after.as_ref());
            } else if now.map(|now| now.value) == before.map(|old| old.value) {
                part.already_undone += 1;
            } else {
                return Ok(Self { conflict: Some(key), ..part });
            }
        }
        Ok(part)
    }

    fn add(&mut self, key: Key, old: Option<Versioned>, seen: Option<&Versioned>) {
        self.txn.compare.push(Compare::unchanged(key.clone(), seen));
        let (operation, count) = match old {
            Some(old) => (Operation::set(key, old.value), &mut self.restored),
            None => (Operation::delete(KeySet::One(key)), &mut self.deleted),
        };
        self.txn.success.push(operation);
        *count += 1;
    }
}
