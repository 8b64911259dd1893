//! Defines why a JWT is refused. The reasons go to the log, and not to the token's holder.

use std::sync::Arc;

use super::algorithm::Algorithm;

/// The texts repeat nothing that a stranger has chosen freely, so the log can count their repetitions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it is malformed, or needs an unsupported algorithm or extension")]
    Malformed,
    #[error("its issuer is not among those of jwt_issuer and jwt_other_issuers")]
    Issuer,
    #[error("no known key of its issuer has signed it")]
    UnknownKey,
    #[error("no known key of its issuer is for its algorithm {0:?}, and each key has only one")]
    Algorithm(Algorithm),
    #[error("its audience is not the one that is set for its issuer")]
    Audience,
    #[error("it fits two issuers, whose keys are in {0}: remove its key from one file, or give them different audiences")]
    Ambiguous(Arc<str>),
    #[error("it fits several issuers, and {0} has no keys: repair that file, or remove its issuer from the settings")]
    KeylessIssuer(Arc<str>),
    #[error("its claim {0} is missing or invalid")]
    Claim(String),
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet")]
    Early,
    #[error("it is for {0:?}, but a name with # belongs to an issuer of jwt_other_issuers")]
    ForeignUser(Arc<str>),
    #[error("its claim email_verified is not true")]
    UnverifiedEmail,
    #[error("it is for {0:?}, who is not a user")]
    UnknownUser(Arc<str>),
}
