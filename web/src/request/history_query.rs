//! Query parameters of a diff and of an undo.

use bytes::Bytes;
use percent_encoding::{percent_encode, AsciiSet, NON_ALPHANUMERIC};
use vaultdb_actors::{History, ReadFailure};
use vaultdb_client::{Moment, Revisions};
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::{unix_ms, BadInput, Key, KeyBounds, KeySet, Revision};

use crate::problem::Problem;
use crate::request::list_query::parse_bytes;
use crate::request::query::{decode, pairs, set_once};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

#[derive(Debug, Clone, Default)]
pub(crate) struct HistoryParams {
    pub(crate) prefix: Option<Bytes>,
    pub(crate) from: Option<Moment>,
    pub(crate) to: Option<Moment>,
    /// The last key that is done.
    pub(crate) after: Option<Key>,
}

impl HistoryParams {
    /// # Errors
    /// 400 `invalid_parameter` for a malformed or repeated parameter, 413 `key_too_large`.
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Self::default();
        for pair in pairs(query) {
            let (name, value) = pair?;
            match &*name {
                "prefix" => set_once(&mut params.prefix, "prefix", parse_bytes("prefix", value)?)?,
                "from" => set_once(&mut params.from, "from", parse_moment("from", value)?)?,
                "to" => set_once(&mut params.to, "to", parse_moment("to", value)?)?,
                "after" => set_once(&mut params.after, "after", Key::new(parse_bytes("after", value)?)?)?,
                _ => {}
            }
        }
        match params.prefix().len() {
            ..=KEY_BYTES_MAX => Ok(params),
            bytes => Err(BadInput::KeyTooLarge { bytes }.into()),
        }
    }

    fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default()
    }

    pub(crate) fn all_keys(&self) -> KeySet {
        KeySet::Range(KeyBounds::prefix(self.prefix()))
    }

    pub(crate) fn remaining_keys(&self) -> KeySet {
        match &self.after {
            Some(last) => KeySet::Range(KeyBounds::prefix(self.prefix()).after(last)),
            None => self.all_keys(),
        }
    }

    /// A moment that is not given is the current revision.
    pub(crate) fn revisions(&self, history: &History<'_>) -> Result<Revisions, ReadFailure> {
        let resolve = |moment| match moment {
            None => Ok(history.span().current),
            Some(Moment::Revision(revision)) => Ok(history.span().check(revision).map(|()| revision)?),
            Some(Moment::Ago(age)) => revision_at(history, unix_ms() as i64 - age.as_millis() as i64),
            Some(Moment::Time(time)) => revision_at(history, time.as_millisecond()),
        };
        Ok(Revisions { from: resolve(self.from)?, to: resolve(self.to)? })
    }

    /// The query for the remaining keys. It has revisions in place of times, so it means the same later and on other nodes.
    pub(crate) fn continuation(&self, Revisions { from, to }: Revisions) -> String {
        let query = format!("prefix={}&from={from}&to={to}", percent_encode(self.prefix(), ESCAPED));
        match &self.after {
            Some(last) => format!("{query}&after={}", percent_encode(last.as_bytes(), ESCAPED)),
            None => query,
        }
    }
}

fn revision_at(history: &History<'_>, unix_ms: i64) -> Result<Revision, ReadFailure> {
    history.revision_at(unix_ms.try_into().unwrap_or(0))
}

fn parse_moment(name: &'static str, value: &str) -> Result<Moment, Problem> {
    decode(value)?.parse().map_err(|reason: &str| Problem::parameter(name, reason))
}
