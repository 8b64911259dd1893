//! `POST /v1/undo`: gives the keys that differ between two revisions their earlier values, in as few transactions as possible.
//!
//! Invariants: a key is only written while it is as it was at the later revision, so a repeated request does no harm. Once a part
//! is applied, the answer is a report that lists it, whatever fails afterwards.

use std::time::Instant;

use actix_web::dev::Payload;
use percent_encoding::percent_encode;
use vaultdb_actors::{quotas, read_history, transact, History, ReadFailure, TxnOptions};
use vaultdb_client::{Moment, PartError, Revisions, Times, UndoPart, UndoReport, WithTimes};
use vaultdb_edge::Permit;
use vaultdb_kv::limits::{BATCH_BYTES_MAX, LIST_ITEMS_DEFAULT, TXN_LIST_MAX};
use vaultdb_kv::quota::Forecast;
use vaultdb_kv::transaction::{Compare, Operation, Txn};
use vaultdb_kv::{
    Consistency, Difference, Key, KeyBounds, KeySet, Limits, Need, Revision, TxnError, Versioned, WriteError,
};

use crate::audit_log::{name_of_keys, note_names};
use crate::handlers::ambiguity::refuse_ambiguous;
use crate::handlers::body::{read_body, NO_BODY};
use crate::problem::{Code, Effect, Problem};
use crate::request::history_query::{HistoryParams, ESCAPED};
use crate::request::key_path::echo;
use crate::request::preconditions::refuse_preconditions;
use crate::request::query::{find, find_key};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

/// A part whose comparisons fail is planned again, which finds the key that changed, or that another attempt has restored it.
const PART_ATTEMPTS_MAX: usize = 4;

pub(crate) async fn undo(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let deadline = call.deadline(worker, &call.params()?);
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
    let pass = Pass::parse(call.http.uri().query())?;
    refuse_preconditions(call.http.headers())?;
    read_body(worker, &call, payload, NO_BODY, &permit, deadline).await?;
    refuse_ambiguous(worker, &call, "prefix", KeyBounds::prefix, deadline).await?;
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
    Undo { worker, call, permit, deadline, range, pass, revisions, report, reached: from, looks_up: true }
        .run(times)
        .await
}

struct Undo<'a> {
    worker: &'a Worker,
    call: Call<'a>,
    permit: Permit,
    deadline: Instant,
    range: HistoryParams,
    pass: Pass,
    revisions: Revisions,
    report: UndoReport,
    /// A revision that includes all parts so far.
    reached: Revision,
    /// Whether the plan of a part reads its keys as they are now. After a part without changed keys, that is left to the comparisons.
    looks_up: bool,
}

impl Undo<'_> {
    async fn run(mut self, times: Times) -> Result<Reply, Problem> {
        let is_continuation = self.range.after.is_some() || self.pass != Pass::All;
        let result = self.apply_parts().await;
        let next = format!("/v1/undo?{}{}", self.range.continuation(self.revisions), self.pass.query());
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
            let (keys, pass, looks_up) = (self.range.remaining_keys(), self.pass.clone(), self.looks_up);
            let plan = move |history: &History<'_>| Part::plan(history, &keys, revisions, &pass, looks_up);
            let part = read_history(node, Consistency::Linearizable.into(), self.deadline, plan).await?;
            if let Some(key) = part.conflict {
                return Err(conflict(&format!("the key {}", echo(key.as_bytes())), revisions));
            }
            // `--max-txn-ops` limits only the transactions that clients compose.
            let limits = Limits { txn_list_max: TXN_LIST_MAX, ..self.worker.shared.options.limits };
            let options = TxnOptions { limits, ..TxnOptions::default() };
            self.permit.reserve_body_up_to(part.txn.payload_bytes())?;
            let done = match transact(node, part.txn, options, self.deadline).await {
                Err(TxnError::Write(WriteError::OverQuota(_))) if self.pass == Pass::All => {
                    self.check_result_fits().await?;
                    self.pass = Pass::Shrink { grow_after: self.range.after.clone() };
                    return Ok(());
                }
                done => done?,
            };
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
            self.range.after = part.last_key;
            match &self.pass {
                _ if part.has_more => {}
                Pass::Shrink { grow_after } => {
                    (self.range.after, self.pass) = (grow_after.clone(), Pass::Grow)
                }
                Pass::All | Pass::Grow => self.report.complete = true,
            }
            self.reached = done.revision;
            return Ok(());
        }
        Err(conflict("a key", revisions))
    }

    /// Deleting first must not begin unless the keys that come back have room afterwards.
    async fn check_result_fits(&self) -> Result<(), Problem> {
        let (node, Revisions { from, to }) = (&self.worker.node, self.revisions);
        let (mut forecast, mut rest) = (Forecast::default(), self.range.clone());
        let bounds = rest.all_keys().bounds();
        for used in quotas::measure(node, |keys| keys.intersection(&bounds).is_some(), self.deadline).await? {
            forecast.add_quota(used.prefix, used.quota, used.bytes, used.keys);
        }
        loop {
            let keys = rest.remaining_keys();
            let read = move |history: &History<'_>| {
                let (differences, has_more) = history.diff(&keys, to, from, LIST_ITEMS_DEFAULT)?;
                let last = differences.last().filter(|_| has_more).map(|last| last.key.clone());
                let writes = differences.into_iter().filter(|change| !is_leased(change)).map(|change| {
                    let now = history.key_at(&change.key, history.span().current)?;
                    Ok((change.key, size(&now), size(&change.before)))
                });
                Ok((writes.collect::<Result<Vec<_>, ReadFailure>>()?, last))
            };
            let (writes, last) = read_history(node, Consistency::Stale.into(), self.deadline, read).await?;
            writes.into_iter().for_each(|(key, old, new)| forecast.add_write(key.as_bytes(), old, new));
            if last.is_none() {
                return forecast
                    .order()
                    .map(drop)
                    .map_err(|exceeded| WriteError::OverQuota(exceeded.into()).into());
            }
            rest.after = last;
        }
    }
}

fn conflict(what: &str, Revisions { from, .. }: Revisions) -> Problem {
    Problem::new(
        Code::Conflict,
        format!("{what} was changed after revision {from}, and an undo does not overwrite that"),
    )
}

/// Restoring such a key could bring back a lock of a dead client, and deleting it would take one from a live client.
fn is_leased(Difference { before, after, .. }: &Difference) -> bool {
    before.iter().chain(after).any(|state| state.lease.is_some())
}

/// A key that does not exist is smaller than an empty one.
fn size(state: &Option<Versioned>) -> Option<usize> {
    state.as_ref().map(|state| state.value.len())
}

/// Which keys the parts take. Once a quota has refused a part, the remaining keys take two passes, of which the first makes room.
#[derive(Clone, PartialEq, Eq)]
enum Pass {
    All,
    Shrink { grow_after: Option<Key> },
    Grow,
}

impl Pass {
    fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let grow_after = find_key(query, "grow_after")?;
        let pass = find(query, "pass", |name| match name {
            "shrink" => Ok(Self::Shrink { grow_after: grow_after.clone() }),
            "grow" => Ok(Self::Grow),
            _ => Err(Problem::parameter("pass", "must be shrink or grow")),
        });
        Ok(pass?.unwrap_or(Self::All))
    }

    fn query(&self) -> String {
        match self {
            Self::All => String::new(),
            Self::Shrink { grow_after: None } => "&pass=shrink".into(),
            Self::Shrink { grow_after: Some(key) } => {
                format!("&pass=shrink&grow_after={}", percent_encode(key.as_bytes(), ESCAPED))
            }
            Self::Grow => "&pass=grow".into(),
        }
    }

    fn takes(&self, Difference { before, after, .. }: &Difference) -> bool {
        *self == Self::All || (size(before) > size(after)) == (*self == Self::Grow)
    }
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
        pass: &Pass,
        looks_up: bool,
    ) -> Result<Self, ReadFailure> {
        let (differences, has_more) = history.diff(keys, to, from, TXN_LIST_MAX)?;
        let (mut part, mut bytes) = (Self { has_more, ..Self::default() }, 0);
        for difference in differences {
            let (is_taken, is_leased) = (pass.takes(&difference), is_leased(&difference));
            let Difference { key, before, after } = difference;
            // The key is in a comparison and in an operation.
            bytes += 2 * key.as_bytes().len() + before.as_ref().map_or(0, |old| old.value.len());
            if bytes > BATCH_BYTES_MAX && part.last_key.is_some() {
                return Ok(Self { has_more: true, ..part });
            }
            part.last_key = Some(key.clone());
            if is_leased || !is_taken {
                part.leased += u64::from(is_taken);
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
