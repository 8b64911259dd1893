//! Settles what each `+` in a query means before a handler sees it, and warns the client of the choice.
//!
//! Invariant: a change never takes the less likely meaning, and is refused if that meaning selects keys.

use std::time::Instant;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use vaultdb_actors::{read_history, History, ScanFrom};
use vaultdb_kv::{Consistency, Freshness, KeyBounds, ListQuery, Need, PageRequest, Revision};

use crate::problem::Problem;
use crate::request::history_query::HistoryParams;
use crate::request::key_path::echo;
use crate::request::plus_sign::{may_be_form_encoded, Meaning};
use crate::request::query::{decode, raw_pairs};
use crate::route::{Route, Verb};
use crate::worker::{Call, Worker};

const VAULT_WARNING: HeaderName = HeaderName::from_static("vault-warning");
const ADVICE: &str = "send a space as %20, and a plus as %2B";

/// The parameters of a request that name keys and have a `+`. Each is listed once; handlers refuse a repeated parameter.
pub(crate) struct Ambiguities<'a>(Vec<Ambiguity<'a>>);

struct Ambiguity<'a> {
    name: &'static str,
    /// The value is still percent-encoded.
    value: &'a str,
    meaning: Meaning,
}

impl<'a> Ambiguities<'a> {
    pub(crate) fn find(route: Route, verb: Verb, query: Option<&'a str>) -> Self {
        if !query.is_some_and(|query| query.contains('+')) {
            return Self(Vec::new());
        }
        let find = |name| {
            let (_, value) =
                raw_pairs(query).find(|(given, value)| is_named(given, name) && value.contains('+'))?;
            Some(Ambiguity { name, value, meaning: Meaning::likely(value) })
        };
        Self(route.parameters(verb).filter(|name| names_keys(route, name)).filter_map(find).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the query for the handler, in which each remaining `+` of these parameters is a plus.
    ///
    /// # Errors
    /// 400 `invalid_parameter` for a change whose other meaning selects keys, and the errors of a read.
    pub(crate) async fn settle(&mut self, worker: &Worker, call: Call<'_>) -> Result<String, Problem> {
        let lookup = Lookup::new(worker, call)?;
        let _permit = worker.admit_read(&call.params()?)?;
        // A search matches both meanings of its text.
        for ambiguity in self.0.iter_mut().filter(|ambiguity| ambiguity.name != "text") {
            let Ambiguity { name, value, meaning } = *ambiguity;
            let likely = meaning.decode(name, value)?;
            let other = meaning.other().decode(name, value)?;
            if !call.verb.is_read() {
                if lookup.selects_keys(name, &other).await? {
                    let reason = format!("could mean {} or {}: {ADVICE}", echo(&likely), echo(&other));
                    return Err(Problem::parameter(name, reason));
                }
                continue;
            }
            // Release 0.7.0 read such a value with a plus, and 0.8.0 with a space. Only the keys tell which one a program relies on.
            if may_be_form_encoded(value)
                && !lookup.selects_keys(name, &likely).await?
                && lookup.selects_keys(name, &other).await?
            {
                ambiguity.meaning = meaning.other();
            }
        }
        Ok(self.escape_spaces(call.query))
    }

    fn escape_spaces(&self, query: Option<&str>) -> String {
        let has_spaces = |given: &str| {
            self.0
                .iter()
                .any(|one| one.meaning == Meaning::Space && one.name != "text" && is_named(given, one.name))
        };
        let pairs = raw_pairs(query).map(|(name, value)| match has_spaces(name) {
            true => format!("{name}={}", value.replace('+', "%20")),
            false => format!("{name}={value}"),
        });
        pairs.collect::<Vec<_>>().join("&")
    }

    pub(crate) fn warn(&self, headers: &mut HeaderMap) {
        if self.is_empty() {
            return;
        }
        let describe = |Ambiguity { name, meaning, .. }: &Ambiguity<'_>| match meaning {
            _ if *name == "text" => format!("the + in {name} matches both a plus and a space"),
            Meaning::Plus => format!("the + in {name} was read as a plus"),
            Meaning::Space => format!("the + in {name} was read as a space"),
        };
        let warning = format!("{}: {ADVICE}", self.0.iter().map(describe).collect::<Vec<_>>().join(", and "));
        headers.insert(
            VAULT_WARNING,
            HeaderValue::try_from(warning).expect("the names of parameters are ASCII"),
        );
    }
}

fn is_named(encoded: &str, name: &str) -> bool {
    decode(encoded).is_ok_and(|decoded| decoded == name)
}

fn names_keys(route: Route, name: &str) -> bool {
    match name {
        "key" | "prefix" | "start" | "end" | "separator" | "text" => true,
        "to" => matches!(route, Route::Copy | Route::Move),
        "after" => matches!(route, Route::Copy | Route::Move | Route::Diff | Route::Undo),
        _ => false,
    }
}

/// Looks for the keys that a request would read or change if a parameter had a certain value.
struct Lookup<'a> {
    worker: &'a Worker,
    call: Call<'a>,
    freshness: Freshness,
    /// The request reads this state instead of the current one.
    revision: Option<Revision>,
    deadline: Instant,
}

impl<'a> Lookup<'a> {
    fn new(worker: &'a Worker, call: Call<'a>) -> Result<Self, Problem> {
        let params = call.params()?;
        let freshness = match call.route.reads_state(call.verb) {
            true => params.freshness(worker.shared.options.read_consistency)?,
            false => Consistency::Linearizable.into(),
        };
        let revision =
            params.revision.filter(|_| matches!(call.route, Route::List | Route::Search | Route::Copy));
        Ok(Self { worker, call, freshness, revision, deadline: call.deadline(worker, &params) })
    }

    async fn selects_keys(&self, name: &str, value: &Bytes) -> Result<bool, Problem> {
        // With `key`, the target of a copy is a single key, too.
        let is_one_key = raw_pairs(self.call.query).any(|(given, _)| is_named(given, "key"));
        let bounds = if is_one_key { KeyBounds::only(value) } else { KeyBounds::prefix(value) };
        // The outcome must not reveal that keys exist where the caller has no rights.
        let may_write = !self.call.verb.is_read() && self.call.caller.may(&Need::WriteRange(&bounds));
        if !may_write && !self.call.caller.may(&Need::ReadRange(&bounds)) {
            return Ok(false);
        }
        match (self.call.route, name) {
            (Route::Undo | Route::Diff, "prefix") => self.has_differences(value).await,
            // A copy writes its target now, whichever revision it reads.
            (_, "to") => self.has_keys(bounds, None).await,
            _ => self.has_keys(bounds, self.revision).await,
        }
    }

    async fn has_keys(&self, bounds: KeyBounds, revision: Option<Revision>) -> Result<bool, Problem> {
        let query =
            ListQuery { within: Some([bounds].into()), revision, keys_only: true, ..ListQuery::default() };
        let request = PageRequest { query, after: None, items_max: 1, bytes_max: 0, encode: |_, _| () };
        let (_, page) = self.worker.node.scan(ScanFrom::Now(self.freshness), request, self.deadline).await?;
        Ok(page.items > 0)
    }

    /// The keys of an undo need not exist now, because the usual reason for an undo is that they were deleted.
    async fn has_differences(&self, prefix: &Bytes) -> Result<bool, Problem> {
        let range = HistoryParams { prefix: Some(prefix.clone()), ..HistoryParams::parse(self.call.query)? };
        let read = move |history: &History<'_>| match range.resolve(history)? {
            Ok((revisions, _)) => {
                let (differences, has_more) =
                    history.diff(&range.all_keys(), revisions.from, revisions.to, 1)?;
                Ok(Ok(has_more || !differences.is_empty()))
            }
            Err(doubt) => Ok(Err(doubt)),
        };
        Ok(read_history(&self.worker.node, self.freshness, self.deadline, read).await??)
    }
}
