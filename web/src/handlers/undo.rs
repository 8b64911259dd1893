//! `POST /v1/undo`: applies batches of an [`Undo`] for half of the request's time, and names the request for the rest.
//!
//! Invariant: once a batch is applied, the response is a report that lists it, whatever fails afterwards.

use std::time::Instant;

use actix_web::dev::Payload;
use percent_encoding::percent_encode;
use vaultdb_actors::{read_history, History, Undo, UndoCursor, UndoOutcome, UndoneBatch};
use vaultdb_client::{Moment, PartError, Revisions, UndoPart, UndoReport};
use vaultdb_edge::Permit;
use vaultdb_kv::bulk::Pass;
use vaultdb_kv::{Consistency, Key, Need, Revision};

use crate::audit_log::{name_of_keys, note_names};
use crate::handlers::body::{read_body, NO_BODY};
use crate::problem::{Code, Effect, Problem};
use crate::request::history_query::{HistoryParams, ESCAPED};
use crate::request::key_path::echo;
use crate::request::preconditions::refuse_preconditions;
use crate::request::query::{find, find_flag, find_key, find_prefix_or_all};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

pub(crate) async fn undo(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let deadline = call.deadline(worker, &call.params()?);
    let query = call.http.uri().query();
    let range = HistoryParams::parse(query)?;
    // From here on, a range without a prefix means that the client has asked for all keys.
    find_prefix_or_all(query)?;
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
    let cursor = parse_cursor(query, range.after.clone())?;
    let skips_leased = find_flag(query, "skip_leased")?;
    refuse_preconditions(call.http.headers())?;
    read_body(worker, &call, payload, NO_BODY, &permit, deadline).await?;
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
    let report = UndoReport { from, to, times, ..UndoReport::default() };
    let undo = Undo::new(range.all_keys().bounds(), from, to, cursor, skips_leased);
    Request { worker, call, permit, deadline, undo, report, reached: from }.run(range).await
}

struct Request<'a> {
    worker: &'a Worker,
    call: Call<'a>,
    permit: Permit,
    deadline: Instant,
    undo: Undo,
    report: UndoReport,
    /// This revision includes all batches so far.
    reached: Revision,
}

impl Request<'_> {
    async fn run(mut self, range: HistoryParams) -> Result<Reply, Problem> {
        let is_continuation = range.after.is_some() || self.undo.cursor().pass != Pass::All;
        let result = self.apply_batches().await;
        let next = next_path(range, &self.report, &self.undo);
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
        let before_batches = match is_continuation || report.already_undone > 0 {
            // Another request applied the first batch, at some revision after this one.
            true => Some(report.from),
            false => report.parts.first().map(|first| first.revision - 1),
        };
        report.revert = before_batches.map(|to| Revisions { from: self.reached, to });
        report.next = (!report.complete).then_some(next);
        Ok(Reply::json(&report).at(self.reached))
    }

    async fn apply_batches(&mut self) -> Result<(), Problem> {
        let Call { started, caller, .. } = self.call;
        // A batch that began just before the deadline would have an unknown outcome.
        let half_time = started + (self.deadline - started) / 2;
        self.apply_batch().await?;
        while !self.report.complete && Instant::now() < half_time {
            caller.recheck(&self.worker.node).await?;
            self.apply_batch().await?;
        }
        Ok(())
    }

    async fn apply_batch(&mut self) -> Result<(), Problem> {
        let node = self.call.writer(self.worker);
        let reserve = |bytes| self.permit.reserve_body_up_to(bytes);
        match self
            .undo
            .advance::<Problem>(&node, self.worker.shared.options.limits, reserve, self.deadline)
            .await?
        {
            UndoOutcome::Applied(UndoneBatch {
                revision,
                restored,
                deleted,
                already_undone,
                leased,
                is_last,
            }) => {
                if restored + deleted > 0 {
                    self.report.parts.push(UndoPart { revision, restored, deleted });
                }
                self.report.already_undone += already_undone;
                self.report.leased += leased;
                self.report.complete = is_last;
                self.reached = revision;
                Ok(())
            }
            UndoOutcome::Reordered => Ok(()),
            UndoOutcome::Conflict(key) => Err(conflict(key, self.report.from)),
            UndoOutcome::Leased(key) => Err(leased(&key)),
        }
    }
}

fn conflict(key: Option<Key>, from: Revision) -> Problem {
    let key = key.map_or("a key".into(), |key| format!("the key {}", echo(key.as_bytes())));
    Problem::new(
        Code::Conflict,
        format!("{key} was changed after revision {from}, and an undo does not overwrite that"),
    )
}

fn leased(key: &Key) -> Problem {
    let detail = format!(
        "the key {} has or had a lease, so it cannot be undone: to undo the other keys, give --skip-leased, or skip_leased=true",
        echo(key.as_bytes())
    );
    Problem::new(Code::Conflict, detail)
}

fn parse_cursor(query: Option<&str>, after: Option<Key>) -> Result<UndoCursor, Problem> {
    let grow_after = find_key(query, "grow_after")?;
    let pass = find(query, "pass", |name| match name {
        "shrink" => Ok(Pass::Shrink),
        "grow" => Ok(Pass::Grow),
        _ => Err(Problem::parameter("pass", "must be shrink or grow")),
    });
    Ok(UndoCursor { pass: pass?.unwrap_or(Pass::All), after, grow_after })
}

fn next_path(range: HistoryParams, &UndoReport { from, to, .. }: &UndoReport, undo: &Undo) -> String {
    let cursor = undo.cursor();
    let all = if range.prefix.is_none() { "&all=true" } else { "" };
    let skip_leased = if undo.skips_leased() { "&skip_leased=true" } else { "" };
    let rest = HistoryParams { after: cursor.after.clone(), ..range }.continuation(Revisions { from, to });
    let pass = match (cursor.pass, &cursor.grow_after) {
        (Pass::All, _) => String::new(),
        (Pass::Shrink, None) => "&pass=shrink".into(),
        (Pass::Shrink, Some(key)) => {
            format!("&pass=shrink&grow_after={}", percent_encode(key.as_bytes(), ESCAPED))
        }
        (Pass::Grow, _) => "&pass=grow".into(),
    };
    format!("/v1/undo?{rest}{all}{skip_leased}{pass}")
}
