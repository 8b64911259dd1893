//! The errors of the API. Clients recognise those of etcd by their exact text.
//!
//! Invariant: a write that may be applied ends with `TIMED_OUT` or the code `Internal`. etcd's Go client sends a write again
//! after `DEADLINE_EXCEEDED` and after an error of its token.

use std::borrow::Cow;
use std::fmt::Display;

use hyper::StatusCode;
use tonic::Code;
use vaultdb_edge::{BodyError, Denied, Foreign};
use vaultdb_kv::{AdminError, BadInput, Overload, ReadError, Refusal, TxnError, WriteError};

/// The length limit for the text of an error, because the errors of the decoder quote the request.
const TEXT_CHARS_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) code: Code,
    pub(crate) text: Cow<'static, str>,
}

/// Defines a constant of [`Error`] for each row of a name, a code and a text.
macro_rules! errors {
    ($($name:ident: $code:ident, $text:literal;)*) => {
        impl Error {
            $(pub(crate) const $name: Self = Self::fixed(Code::$code, $text);)*
            #[cfg(test)]
            const NAMES: &[&str] = &[$(stringify!($name)),*];
        }
    };
}

errors! {
    EMPTY_KEY: InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND: InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED: InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED: InvalidArgument, "etcdserver: lease is provided";
    TOO_MANY_OPERATIONS: InvalidArgument, "etcdserver: too many operations in txn request";
    DUPLICATE_KEY: InvalidArgument, "etcdserver: duplicate key given in txn request";
    INVALID_SORT: InvalidArgument, "etcdserver: invalid sort option";
    TOO_LARGE: InvalidArgument, "etcdserver: request is too large";
    LEASE_NOT_FOUND: NotFound, "etcdserver: requested lease not found";
    LEASE_EXISTS: FailedPrecondition, "etcdserver: lease already exists";
    TTL_TOO_LARGE: OutOfRange, "etcdserver: too large lease TTL";
    SESSION_EXPIRED: Unknown, "mutex: session is expired";
    NOT_ELECTED: Unknown, "election: not leader";
    NOBODY_ELECTED: Unknown, "election: no leader";
    NO_LEADER_KEY: Unknown, "\"leader\" field must be provided";
    MEMBER_NOT_FOUND: NotFound, "etcdserver: member not found";
    NOT_A_LEARNER: FailedPrecondition, "etcdserver: can only promote a learner member";
    BAD_TRANSFEREE: FailedPrecondition, "etcdserver: bad leader transferee";
    NODES_JOIN: Unimplemented, "vaultdb: nodes join with -join, and announce their own addresses";
    NO_DOWNGRADE: Unimplemented, "vaultdb: a cluster cannot be downgraded";
    COMPACTED: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    TOO_MANY_REQUESTS: ResourceExhausted, "etcdserver: too many requests";
    NO_LEADER: Unavailable, "etcdserver: no leader";
    STOPPED: Unavailable, "etcdserver: server stopped";
    TIMED_OUT: Unavailable, "etcdserver: request timed out";
    READ_TIMED_OUT: Unavailable, "vaultdb: the read did not finish in time";
    TIEBREAKER: Unavailable, "vaultdb: this node is a tiebreaker and serves no keys, leases or locks: use another node";
    NO_DATA_YET: Unavailable, "vaultdb: this node is still receiving its data from the cluster: wait, or use another node";
    MESSAGE_TOO_LARGE: InvalidArgument, "vaultdb: the response exceeds the 4 GiB of a gRPC message: read it in pages, with a limit";
    AUTH_NOT_ENABLED: FailedPrecondition, "etcdserver: authentication is not enabled";
    NO_TOKEN: InvalidArgument, "etcdserver: user name is empty";
    AUTH_FAILED: InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    INVALID_TOKEN: Unauthenticated, "etcdserver: invalid auth token";
    OUTDATED_TOKEN: InvalidArgument, "etcdserver: revision of auth store is old";
    ACCESS_CHANGED: Unavailable, "vaultdb: the password or the permissions of the user have changed: sign in and watch again";
    PERMISSION_DENIED: PermissionDenied, "etcdserver: permission denied";
    USER_NOT_FOUND: FailedPrecondition, "etcdserver: user name not found";
    ROLE_NOT_FOUND: FailedPrecondition, "etcdserver: role name not found";
    EMPTY_ROLE: InvalidArgument, "etcdserver: role name is empty";
    NO_PERMISSION: InvalidArgument, "etcdserver: permission not given";
    INVALID_MANAGEMENT: InvalidArgument, "etcdserver: invalid auth management";
    DEADLINE_EXCEEDED: DeadlineExceeded, "context deadline exceeded";
    TRUNCATED: InvalidArgument, "unexpected EOF";
}

impl Error {
    pub(crate) const fn fixed(code: Code, text: &'static str) -> Self {
        Self { code, text: Cow::Borrowed(text) }
    }

    /// Creates an error that etcd does not have.
    pub(crate) fn new(code: Code, reason: impl Display) -> Self {
        Self { code, text: format!("vaultdb: {reason}").chars().take(TEXT_CHARS_MAX).collect() }
    }

    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::new(Code::InvalidArgument, reason)
    }

    /// Creates the error for a linearizable read that a standby cannot confirm. The advice comes first, because a long text is cut.
    fn unconfirmed(code: Code, reason: &str) -> Self {
        Self::new(code, format!("only serializable reads are possible: {reason}"))
    }

    /// Adapts the error of a request that has waited until the client's own deadline. `TIMED_OUT` stays, because it may stand for a write
    /// with an unknown outcome.
    pub(crate) fn at_deadline(self) -> Self {
        let has_waited = matches!(self.code, Code::Unavailable | Code::ResourceExhausted);
        if has_waited && self != Self::TIMED_OUT {
            Self::DEADLINE_EXCEEDED
        } else {
            self
        }
    }

    /// Adapts the error of a stream that the client should open again. After "no leader", it would give up its watches and leases.
    pub(crate) fn resumable(self) -> Self {
        if self == Self::NO_LEADER {
            Self::TIMED_OUT
        } else {
            self
        }
    }

    /// Adapts the error of a sign-in, so that a temporary one does not look like an error of etcd.
    ///
    /// The Go client signs in for each stream. It gives up its watches if that fails with any error of etcd, even a temporary one.
    pub(crate) fn of_sign_in(self) -> Self {
        match self.code {
            Code::Unavailable | Code::ResourceExhausted => {
                Self::new(Code::Unavailable, format_args!("cannot sign in now: {}", self.text))
            }
            _ => self,
        }
    }

    /// Converts an error that occurs after a response has begun. The request was admitted, so a wait that ends it is not an overload.
    pub(crate) fn of_later_part(error: ReadError) -> Self {
        match error {
            ReadError::Overloaded => Self::READ_TIMED_OUT,
            other => other.into(),
        }
    }

    pub(crate) fn gateway_status(&self) -> StatusCode {
        match self.code {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the status that has the same meaning on the HTTP port.
    pub(crate) fn audit_status(&self) -> StatusCode {
        if [Self::NO_TOKEN, Self::AUTH_FAILED].contains(self) {
            StatusCode::UNAUTHORIZED
        } else if *self == Self::TIMED_OUT {
            StatusCode::GATEWAY_TIMEOUT
        } else {
            self.gateway_status()
        }
    }
}

impl From<BadInput> for Error {
    fn from(bad: BadInput) -> Self {
        match bad {
            BadInput::EmptyKey => Self::EMPTY_KEY,
            BadInput::ValueTooLarge { .. } | BadInput::BatchTooLarge { .. } => Self::TOO_LARGE,
            BadInput::TooManyOperations => Self::TOO_MANY_OPERATIONS,
            BadInput::DuplicateKey { .. } => Self::DUPLICATE_KEY,
            other => Self::invalid(other),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Compacted { .. } => Self::COMPACTED,
            Refusal::FutureRevision { .. } => Self::FUTURE_REVISION,
            Refusal::KeyNotFound => Self::KEY_NOT_FOUND,
            Refusal::TooManyKeys | Refusal::AnswerTooLarge => Self::invalid(refusal),
            Refusal::LeaseNotFound => Self::LEASE_NOT_FOUND,
            Refusal::Denied => Self::PERMISSION_DENIED,
            Refusal::LeaseExists => Self::LEASE_EXISTS,
            Refusal::TooManyLeases | Refusal::TooManyQuotas => Self::new(Code::ResourceExhausted, refusal),
            Refusal::NoHistory | Refusal::NotCopied => Self::new(Code::Unavailable, refusal),
            Refusal::Following | Refusal::NotAnInteger | Refusal::Overflow => {
                Self::new(Code::FailedPrecondition, refusal)
            }
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader | ReadError::TooStale { .. } | ReadError::Unavailable => Self::NO_LEADER,
            ReadError::Behind { .. } => Self::TIMED_OUT,
            ReadError::Overloaded => Self::TOO_MANY_REQUESTS,
            ReadError::Store { .. } => Self::new(Code::Internal, error),
            ReadError::Refused(refusal) => refusal.into(),
            ReadError::TimedOut => Self::READ_TIMED_OUT,
            ReadError::TooLarge { .. } => Self::invalid(error),
            ReadError::SourceUnavailable { reason } => Self::unconfirmed(Code::Unavailable, &reason),
            ReadError::FollowingPaused { reason } => Self::unconfirmed(Code::FailedPrecondition, &reason),
        }
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NoLeader | WriteError::Unavailable => Self::NO_LEADER,
            WriteError::Overloaded => Self::TOO_MANY_REQUESTS,
            WriteError::Denied => Self::PERMISSION_DENIED,
            WriteError::OverQuota(exceeded) => Self::new(Code::ResourceExhausted, exceeded),
            WriteError::OutOfSpace(_) => Self::NO_SPACE,
            WriteError::Refused { reason } | WriteError::Following { reason } => {
                Self::new(Code::FailedPrecondition, reason)
            }
            WriteError::Unknown { .. } => Self::TIMED_OUT,
        }
    }
}

impl From<TxnError> for Error {
    fn from(error: TxnError) -> Self {
        match error {
            TxnError::Input(error) => error.into(),
            TxnError::Read(error) => error.into(),
            TxnError::Write(error) => error.into(),
            TxnError::IdempotencyKeyReused | TxnError::ResultsUnavailable { .. } => {
                Self::new(Code::Internal, error)
            }
        }
    }
}

impl From<AdminError> for Error {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::NoLeader | AdminError::Unavailable => Self::NO_LEADER,
            AdminError::NoSuchMember { .. } => Self::MEMBER_NOT_FOUND,
            AdminError::Conflict { .. } | AdminError::WouldLoseQuorum { .. } => {
                Self::new(Code::FailedPrecondition, error)
            }
            AdminError::Unknown { .. } => Self::TIMED_OUT,
        }
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NoToken => Self::NO_TOKEN,
            Denied::InvalidToken | Denied::TokenEnded => Self::INVALID_TOKEN,
            Denied::OutdatedJwt => Self::OUTDATED_TOKEN,
            Denied::Unchecked(ReadError::Overloaded) | Denied::RateExceeded(_) => Self::TOO_MANY_REQUESTS,
            Denied::Unchecked(_) => Self::NO_LEADER,
            Denied::Certificate(reason) | Denied::OversizedJwt(reason) => {
                Self::new(Code::Unauthenticated, reason)
            }
            Denied::NoGrant(_) => Self::PERMISSION_DENIED,
        }
    }
}

impl From<Overload> for Error {
    fn from(_: Overload) -> Self {
        Self::TOO_MANY_REQUESTS
    }
}

impl From<BodyError<Error>> for Error {
    fn from(error: BodyError<Error>) -> Self {
        match error {
            BodyError::Broken(error) => error,
            BodyError::TooLarge => Self::TOO_LARGE,
            BodyError::TooSlow => Self::DEADLINE_EXCEEDED,
            BodyError::Overload(overload) => overload.into(),
        }
    }
}

impl From<Foreign<'_>> for Error {
    fn from(foreign: Foreign<'_>) -> Self {
        let reason = match foreign {
            Foreign::Host(_) => {
                "the host is not a known name of this node: add it to --allowed-host, or in etcd mode to VAULTDB_ALLOWED_HOSTS"
            }
            Foreign::Origin { .. } | Foreign::Site => "web pages of other sites may not use this node",
        };
        Self::new(Code::PermissionDenied, reason)
    }
}

#[cfg(test)]
#[path = "retry_tests.rs"]
mod tests;
