//! Errors as clients see them: `application/problem+json` (RFC 9457) with a stable code.
//!
//! Invariant: a write that may still take effect is never reported as `applied: "no"`.

use std::borrow::Cow;
use std::fmt;

use actix_web::http::StatusCode;
use serde::Serialize;
use vaultdb_kv::limits::{BATCH_BYTES_MAX, BATCH_PAIRS_MAX, KEY_BYTES_MAX, TXN_LIST_MAX};
use vaultdb_kv::{
    AdminError, BadInput, Consistency, Overload, ReadError, Refusal, Revision, TxnError, WriteError,
};

/// Defines [`Code`] and [`CODES`]. A row has the status, the name and the one title of a code (RFC 9457, section 3.1.3).
macro_rules! codes {
    ($($code:ident $status:literal $name:literal $title:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Code { $($code),* }

        pub(crate) const CODES: &[(u16, &str, &str)] = &[$(($status, $name, $title)),*];
    };
}

codes! {
    InvalidJson 400 "invalid_json" "The body is not the expected JSON";
    InvalidKey 400 "invalid_key" "The key is malformed";
    InvalidParameter 400 "invalid_parameter" "A parameter is malformed or not supported";
    MalformedRequest 400 "malformed_request" "The request is not valid HTTP/1.1";
    FutureRevision 400 "future_revision" "The revision does not exist yet";
    Unauthenticated 401 "unauthenticated" "The request needs a valid token";
    Forbidden 403 "forbidden" "The request is not allowed";
    KeyNotFound 404 "key_not_found" "The key does not exist";
    NoSuchRoute 404 "no_such_route" "The route does not exist";
    NoSuchMember 404 "no_such_member" "The member does not exist";
    WriteNotKnown 404 "write_not_known" "The outcome of the write is no longer stored";
    TokenNotFound 404 "token_not_found" "The token does not exist";
    UserNotFound 404 "user_not_found" "The user does not exist";
    RoleNotFound 404 "role_not_found" "The role does not exist";
    LeaseNotFound 404 "lease_not_found" "The lease does not exist";
    MethodNotAllowed 405 "method_not_allowed" "The route does not support this method";
    NotText 406 "not_text" "The value is not UTF-8 text";
    RequestTimeout 408 "request_timeout" "The request did not arrive within its timeout";
    Conflict 409 "conflict" "The request conflicts with the state of the cluster";
    WouldLoseQuorum 409 "would_lose_quorum" "The cluster would lose its quorum";
    Locked 409 "locked" "Another client holds the lock";
    Following 409 "following" "The cluster is a read-only copy of another one";
    OverQuota 409 "over_quota" "The write would exceed a quota";
    NotAnInteger 409 "not_an_integer" "The value is not an integer";
    Overflow 409 "overflow" "The counter would overflow";
    CursorExpired 410 "cursor_expired" "The cursor has expired";
    Compacted 410 "compacted" "The revision is no longer in the history";
    PreconditionFailed 412 "precondition_failed" "The precondition does not hold";
    KeyTooLarge 413 "key_too_large" "The key is too large";
    ValueTooLarge 413 "value_too_large" "The value is too large";
    BatchTooLarge 413 "batch_too_large" "The write is too large";
    BodyTooLarge 413 "body_too_large" "The body is too large";
    UnsupportedMediaType 415 "unsupported_media_type" "The body's encoding is not supported";
    WrongHost 421 "wrong_host" "The host is not a known name of this node";
    WrongCluster 421 "wrong_cluster" "The node belongs to another cluster";
    IdempotencyKeyReused 422 "idempotency_key_reused" "The idempotency key was used before";
    BadSource 424 "bad_source" "The source is unreachable or cannot be followed";
    Overloaded 429 "overloaded" "Too many requests are in flight";
    RateLimited 429 "rate_limited" "The token sends too many requests";
    HeadersTooLarge 431 "headers_too_large" "The headers are too large";
    Internal 500 "internal" "Internal error";
    NoLeader 503 "no_leader" "The cluster has no leader";
    TooStale 503 "too_stale" "The node is staler than the read allows";
    Behind 503 "behind" "The node has not reached the requested revision";
    ReadTimeout 503 "read_timeout" "The read did not finish within its timeout";
    Starting 503 "starting" "The node is starting or stopping";
    SourceUnavailable 503 "source_unavailable" "The source cannot confirm the read";
    Tiebreaker 503 "tiebreaker" "The node serves no keys";
    OutcomeUnknown 504 "outcome_unknown" "The outcome is unknown";
    OutOfSpace 507 "out_of_space" "The disk is nearly full";
}

impl Code {
    pub(crate) fn name(self) -> &'static str {
        CODES[self as usize].1
    }

    pub(crate) fn status(self) -> StatusCode {
        StatusCode::from_u16(CODES[self as usize].0).expect("the table holds valid statuses")
    }

    /// When to retry; `None` if waiting alone does not help.
    pub(crate) fn retry_after_ms(self) -> Option<u64> {
        match self {
            // About one batch of writes. In place of a tiebreaker, a load balancer may then choose another node.
            Code::Overloaded | Code::Behind | Code::TooStale | Code::Tiebreaker => Some(100),
            // About one election.
            Code::NoLeader | Code::SourceUnavailable => Some(500),
            // By then a token may again send as many at once as in a second.
            Code::Starting | Code::RateLimited => Some(1_000),
            _ => None,
        }
    }

    /// Whether the leader's name helps the client to decide where to retry.
    fn names_leader(self) -> bool {
        self.status().is_server_error()
            || matches!(self, Code::Overloaded | Code::Conflict | Code::WouldLoseQuorum)
    }
}

/// Whether a failed write was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Effect {
    No,
    Unknown,
}

/// An error answer without the headers common to all answers.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    pub(crate) code: Code,
    pub(crate) detail: Cow<'static, str>,
    /// Writes only.
    pub(crate) applied: Option<Effect>,
    /// The exceeded limit, in its own unit.
    pub(crate) limit: Option<u64>,
    /// Revision of the state that the error reflects.
    pub(crate) revision: Option<Revision>,
    /// Reads only.
    pub(crate) consistency: Option<Consistency>,
    /// With 412: revision of the key, if it exists.
    pub(crate) etag: Option<Revision>,
    /// With 405: the methods that the route supports.
    pub(crate) allow: Option<String>,
}

#[derive(Serialize)]
struct Body<'a> {
    /// The type is a URN, because a web address could break.
    r#type: fmt::Arguments<'a>,
    title: &'static str,
    status: u16,
    detail: &'a str,
    code: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<Effect>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Revision>,
}

impl Problem {
    pub(crate) fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            detail: detail.into(),
            applied: None,
            limit: None,
            revision: None,
            consistency: None,
            etag: None,
            allow: None,
        }
    }

    /// 400 `invalid_parameter` that names the parameter.
    pub(crate) fn parameter(name: &'static str, reason: impl Into<String>) -> Self {
        BadInput::Parameter { name, reason: reason.into() }.into()
    }

    pub(crate) fn with_limit(mut self, limit: u64) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Marks an error of a write as not applied, unless it is marked already.
    pub(crate) fn of_write(mut self) -> Self {
        self.applied.get_or_insert(Effect::No);
        self
    }

    /// For an error that came after the write had run. "Unknown" keeps every client from applying it a second time.
    pub(crate) fn after_write(self) -> Self {
        let detail = format!("the write has run, but its results cannot be returned: {}", self.detail);
        Self { applied: Some(Effect::Unknown), ..Self::new(Code::OutcomeUnknown, detail) }
    }

    pub(crate) fn of_read(mut self, consistency: Consistency) -> Self {
        self.consistency = Some(consistency);
        self
    }

    pub(crate) fn at(mut self, revision: Revision) -> Self {
        self.revision = Some(revision);
        self
    }

    pub(crate) fn to_json(&self, leader: Option<&str>) -> Vec<u8> {
        let (status, code, title) = CODES[self.code as usize];
        let body = Body {
            r#type: format_args!("urn:vaultdb:error:{code}"),
            title,
            status,
            detail: &self.detail,
            code,
            applied: self.applied,
            leader: leader.filter(|_| self.code.names_leader()),
            retry_after_ms: self.code.retry_after_ms(),
            limit: self.limit,
            revision: self.revision,
        };
        let mut json = serde_json::to_vec(&body).expect("strings and numbers always serialize");
        json.push(b'\n');
        json
    }
}

impl From<Overload> for Problem {
    fn from(Overload { max, noun }: Overload) -> Self {
        Problem::new(Code::Overloaded, format!("this node is at its limit of {max} {noun}"))
            .with_limit(max as u64)
    }
}

impl From<BadInput> for Problem {
    fn from(bad: BadInput) -> Self {
        let (code, limit) = match &bad {
            BadInput::EmptyKey => (Code::InvalidKey, None),
            BadInput::KeyTooLarge { .. } => (Code::KeyTooLarge, Some(KEY_BYTES_MAX)),
            BadInput::ValueTooLarge { limit, .. } => (Code::ValueTooLarge, Some(*limit)),
            BadInput::TooManyPairs { .. } => (Code::BatchTooLarge, Some(BATCH_PAIRS_MAX)),
            BadInput::BatchTooLarge { .. } => (Code::BatchTooLarge, Some(BATCH_BYTES_MAX)),
            BadInput::TooManyOperations => (Code::BatchTooLarge, Some(TXN_LIST_MAX)),
            BadInput::EmptyBatch | BadInput::DuplicateKey { .. } => (Code::InvalidJson, None),
            BadInput::IdempotencyKey
            | BadInput::NodeName { .. }
            | BadInput::Address { .. }
            | BadInput::Parameter { .. } => (Code::InvalidParameter, None),
        };
        Self { limit: limit.map(|limit| limit as u64), ..Problem::new(code, bad.to_string()) }
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let (code, limit) = match refusal {
            Refusal::Compacted { oldest } => (Code::Compacted, Some(oldest)),
            Refusal::FutureRevision { current } => (Code::FutureRevision, Some(current)),
            Refusal::KeyNotFound => (Code::KeyNotFound, None),
            Refusal::TooManyKeys | Refusal::AnswerTooLarge => (Code::BatchTooLarge, None),
            Refusal::LeaseNotFound => (Code::LeaseNotFound, None),
            Refusal::NoHistory | Refusal::LeaseExists | Refusal::TooManyLeases | Refusal::TooManyQuotas => {
                (Code::Conflict, None)
            }
            Refusal::NotAnInteger => (Code::NotAnInteger, None),
            Refusal::Overflow => (Code::Overflow, None),
            Refusal::Denied => (Code::Forbidden, None),
            Refusal::Following => (Code::Following, None),
            Refusal::NotCopied => (Code::SourceUnavailable, None),
        };
        Self { limit, ..Problem::new(code, refusal.to_string()) }
    }
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        let (code, limit) = match &error {
            WriteError::NoLeader => (Code::NoLeader, None),
            WriteError::Overloaded => (Code::Overloaded, None),
            WriteError::Unavailable => (Code::Starting, None),
            WriteError::OutOfSpace(shortage) => (Code::OutOfSpace, Some(shortage.needed_bytes)),
            WriteError::Refused { .. } => (Code::Conflict, None),
            WriteError::OverQuota(_) => (Code::OverQuota, None),
            WriteError::Denied => (Code::Forbidden, None),
            WriteError::Following { .. } => (Code::Following, None),
            WriteError::Unknown { .. } => (Code::OutcomeUnknown, None),
        };
        let applied = if error.certainly_not_applied() { Effect::No } else { Effect::Unknown };
        Self { applied: Some(applied), limit, ..Problem::new(code, error.to_string()) }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        let (code, revision) = match &error {
            ReadError::NoLeader => (Code::NoLeader, None),
            ReadError::Behind { revision } => (Code::Behind, Some(*revision)),
            ReadError::TooStale { .. } => (Code::TooStale, None),
            ReadError::Overloaded => (Code::Overloaded, None),
            ReadError::Unavailable => (Code::Starting, None),
            ReadError::Store { .. } => (Code::Internal, None),
            ReadError::Refused(refusal) => return (*refusal).into(),
            ReadError::TimedOut => (Code::ReadTimeout, None),
            ReadError::SourceUnavailable { reason } => return needs_source(Code::SourceUnavailable, reason),
            ReadError::FollowingPaused { reason } => return needs_source(Code::Following, reason),
            ReadError::TooLarge { bytes_max } => {
                return Problem::new(Code::BatchTooLarge, error.to_string()).with_limit(*bytes_max as u64)
            }
        };
        Self { revision, ..Problem::new(code, error.to_string()) }
    }
}

fn needs_source(code: Code, reason: &str) -> Problem {
    Problem::new(code, format!("{reason}; a read with consistency=stale does not need the source"))
}

impl From<TxnError> for Problem {
    fn from(error: TxnError) -> Self {
        match error {
            TxnError::Input(bad) => bad.into(),
            TxnError::Read(error) => error.into(),
            TxnError::Write(error) => error.into(),
            TxnError::IdempotencyKeyReused => Problem::new(Code::IdempotencyKeyReused, error.to_string()),
            TxnError::ResultsUnavailable { revision, cause } => {
                Problem::from(cause).after_write().at(revision)
            }
        }
    }
}

impl From<AdminError> for Problem {
    fn from(error: AdminError) -> Self {
        let (code, applied) = match &error {
            AdminError::NoLeader => (Code::NoLeader, Effect::No),
            AdminError::Unavailable => (Code::Starting, Effect::No),
            AdminError::Conflict { .. } => (Code::Conflict, Effect::No),
            AdminError::WouldLoseQuorum { .. } => (Code::WouldLoseQuorum, Effect::No),
            AdminError::NoSuchMember { .. } => (Code::NoSuchMember, Effect::No),
            AdminError::Unknown { .. } => (Code::OutcomeUnknown, Effect::Unknown),
        };
        Self { applied: Some(applied), ..Problem::new(code, error.to_string()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_every_code_with_its_status() {
        let rows = include_str!("../../docs/reference/errors.md").lines().filter_map(|row| {
            let (status, rest) = row.strip_prefix("| ")?.split_once(" | `")?;
            Some((status.parse::<u16>().ok()?, rest.split_once('`')?.0))
        });
        assert_eq!(
            rows.collect::<Vec<_>>(),
            Vec::from_iter(CODES.iter().map(|&(status, name, _)| (status, name)))
        );
    }
}
