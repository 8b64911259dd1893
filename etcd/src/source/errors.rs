//! Sorts the failures of the source by whether a retry may help, and says what to do about them.

use std::fmt::Display;
use std::iter::successors;

use tonic::{Code, Status};
use vaultdb_actors::follow::SourceError;

use crate::error::Error;

/// Of a text from the source that an error repeats.
const QUOTED_CHARS_MAX: usize = 300;
/// A part of an error that no retry ends, and what to do about it.
const ADVICE: [(&str, &str); 4] = [
    ("user name is empty", "Give --etcd-user"),
    ("invalid user ID or password", "Check --etcd-user and its password"),
    ("received fatal alert", "Check --etcd-cert and --etcd-key"),
    ("invalid peer certificate", "Check the URL and --etcd-ca"),
];

/// Whether signing in again helps.
pub(super) fn needs_token(status: &Status) -> bool {
    [&*Error::NO_TOKEN.text, &*Error::INVALID_TOKEN.text, &*Error::OUTDATED_TOKEN.text]
        .contains(&status.message())
}

pub(super) fn of_status(status: &Status) -> SourceError {
    match (status.code(), status.message()) {
        (_, text) if text == Error::COMPACTED.text => SourceError::Compacted,
        (_, text) if text == Error::FUTURE_REVISION.text => SourceError::FutureRevision,
        (Code::Unimplemented, text) => not_etcd(text),
        // A VaultDB explains why it does not accept a certificate.
        (Code::Unauthenticated, text) if !needs_token(status) => SourceError::Refused { reason: quote(text) },
        (_, text) => of_text(text),
    }
}

pub(super) fn of_text(text: &str) -> SourceError {
    match ADVICE.iter().find(|(part, _)| text.contains(part)) {
        Some((_, advice)) => SourceError::Refused { reason: format!("{}. {advice}", quote(text)) },
        None if text.contains("permission denied") => SourceError::PermissionDenied(quote(text)),
        None => SourceError::Unavailable { reason: quote(text) },
    }
}

pub(super) fn of_transport(error: &(dyn std::error::Error + 'static)) -> SourceError {
    let causes: Vec<_> = successors(Some(error), |error| error.source()).map(ToString::to_string).collect();
    of_text(&causes.join(": "))
}

/// For a port that accepts connections, but has never answered in gRPC.
pub(super) fn before_first_answer(error: SourceError, advice: fn(String) -> SourceError) -> SourceError {
    match error {
        SourceError::Unavailable { reason } => advice(reason),
        other => other,
    }
}

/// In TLS 1.3 the source checks the client after the handshake, and its alert can be lost when it closes the connection.
pub(super) fn suspect_certificate(reason: String) -> SourceError {
    let advice = "The source may want another client certificate: check --etcd-cert and --etcd-key";
    SourceError::Unavailable { reason: format!("{reason}. {advice}") }
}

/// The advice of a [`SourceError`] is for following. An import has other remedies.
pub(super) fn for_import(error: SourceError) -> String {
    match error {
        SourceError::Compacted => {
            format!("{}. Pause etcd's compaction, or import from a snapshot", Error::COMPACTED.text)
        }
        SourceError::PermissionDenied(reason) => format!("{reason}. Give a --prefix that the user may read"),
        SourceError::NotEtcd(reason) | SourceError::NoGrpc(reason) => {
            format!("{reason}. Give the client URL of etcd, and check whether it needs https")
        }
        other => other.to_string(),
    }
}

/// Reading credentials needs more than reading keys.
pub(super) fn for_credentials(error: SourceError) -> SourceError {
    let reason = match error {
        SourceError::NotEtcd(_) => "the source does not export credentials".into(),
        SourceError::PermissionDenied(reason) => {
            format!("{reason}. To take credentials, sign in with the role `root` or an admin token")
        }
        other => return other,
    };
    SourceError::Refused { reason }
}

pub(super) fn not_etcd(answer: &str) -> SourceError {
    SourceError::NotEtcd(format!("the response is not from etcd: {}", quote(answer)))
}

pub(super) fn malformed(what: impl Display) -> SourceError {
    SourceError::Unavailable { reason: format!("the source sent an invalid response: {what}") }
}

fn quote(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(QUOTED_CHARS_MAX).collect()
}
