//! Query parameters of a diff and of an undo.

use bytes::Bytes;
use jiff::tz::TimeZone;
use jiff::Timestamp;
use percent_encoding::{percent_encode, AsciiSet, NON_ALPHANUMERIC};
use vaultdb_actors::{History, ReadFailure, UnsafeTime};
use vaultdb_client::{Revisions, Times};
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::moment::{parse_time_zone, parse_typed};
use vaultdb_kv::{unix_ms, BadInput, Key, KeyBounds, KeySet, Moment, Revision};

use crate::problem::Problem;
use crate::request::query::{decode, find, find_bytes, find_key};

pub(crate) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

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
        let params = Self {
            prefix: find_bytes(query, "prefix")?,
            from: find_moment(query, "from")?,
            to: find_moment(query, "to")?,
            after: find_key(query, "after")?,
        };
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
    pub(crate) fn resolve(
        &self,
        history: &History<'_>,
    ) -> Result<Result<(Revisions, Times), Doubt>, ReadFailure> {
        let now_ms = unix_ms();
        let [from_ms, to_ms] = [self.from, self.to].map(|moment| moment?.unix_ms(now_ms));
        let from = resolve_moment(history, "from", self.from, now_ms)?;
        let to = resolve_moment(history, "to", self.to, now_ms)?;
        let times = Times { from_ms, to_ms, now_ms: from_ms.or(to_ms).and(Some(now_ms)) };
        Ok(from.and_then(|from| Ok((Revisions { from, to: to? }, times))))
    }

    /// The query for the remaining keys. It has revisions in place of times, so it means the same later and on other nodes.
    pub(crate) fn continuation(&self, Revisions { from, to }: Revisions) -> String {
        let prefix =
            self.prefix.as_ref().map(|prefix| format!("prefix={}&", percent_encode(prefix, ESCAPED)));
        let query = format!("{}from={from}&to={to}", prefix.unwrap_or_default());
        match &self.after {
            Some(last) => format!("{query}&after={}", percent_encode(last.as_bytes(), ESCAPED)),
            None => query,
        }
    }
}

/// A time that was refused because of a wrong clock.
pub(crate) struct Doubt {
    parameter: &'static str,
    time_ms: u64,
    now_ms: u64,
    reason: UnsafeTime,
}

impl From<Doubt> for Problem {
    fn from(Doubt { parameter, time_ms, now_ms, reason }: Doubt) -> Self {
        let show = Moment::from_unix_ms;
        let refuse = |why: String| {
            Problem::parameter(parameter, format!("{} cannot be resolved safely: {why}", show(time_ms)))
        };
        match reason {
            UnsafeTime::BeforeJump { revision, time_ms } => refuse(format!(
                "the leader's clock has jumped, and times are known only from {} on, at revision {revision}; \
                 give a later time or a revision",
                show(time_ms)
            ))
            .with_limit(revision),
            UnsafeTime::ClocksDisagree { latest_ms } => refuse(format!(
                "this node's clock shows {}, but the leader's last showed {}; correct the clocks or give a revision",
                show(now_ms),
                show(latest_ms)
            )),
        }
    }
}

/// Reads a parameter that is a moment, in the time zone of `tz`.
pub(crate) fn find_moment(query: Option<&str>, name: &'static str) -> Result<Option<Moment>, Problem> {
    let zone = find(query, "tz", parse_zone)?;
    find(query, name, |value| parse_moment(name, value, zone.as_ref()))
}

/// Returns the revision of a moment. One that is not given is the current revision.
pub(crate) fn resolve_moment(
    history: &History<'_>,
    parameter: &'static str,
    moment: Option<Moment>,
    now_ms: u64,
) -> Result<Result<Revision, Doubt>, ReadFailure> {
    match (moment, moment.and_then(|moment| moment.unix_ms(now_ms))) {
        (Some(Moment::Revision(revision)), _) => Ok(history.span().check(revision).map(|()| Ok(revision))?),
        (_, Some(time_ms)) => history
            .revision_at(time_ms, now_ms)
            .map(|found| found.map_err(|reason| Doubt { parameter, time_ms, now_ms, reason })),
        (_, None) => Ok(Ok(history.span().current)),
    }
}

fn parse_zone(value: &str) -> Result<TimeZone, Problem> {
    parse_time_zone(&decode(value)?).ok_or_else(|| {
        Problem::parameter(
            "tz",
            "must be a time zone such as Europe/Berlin, or an offset such as -05:00 or %2B02:00",
        )
    })
}

/// Without a zone, a time in the future means the current state.
fn parse_moment(name: &'static str, value: &str, zone: Option<&TimeZone>) -> Result<Moment, Problem> {
    let in_zone =
        |text: &str, zone: &TimeZone| parse_typed(text, &Timestamp::now().to_zoned_datetime(zone.clone()));
    let text = decode(value)?;
    let moment = match zone {
        Some(zone) => in_zone(&text, zone),
        None => text
            .parse()
            .map_err(|reason| format!("{reason}; a local time also needs tz, such as tz=Europe/Berlin")),
    };
    let advice = if value.contains('+') {
        "; a + in a query is a space, so send the plus of an offset as %2B"
    } else {
        ""
    };
    moment.map_err(|reason| Problem::parameter(name, reason + advice))
}
