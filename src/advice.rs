//! What the user should do after a failed request or a failed system call.
//!
//! An error gets no advice here if its own text names the next step.

use std::fmt::Display;
use std::io;

use vaultdb_client::{ErrorKind, RequestError, TlsFailure};

pub const AFTER_DAMAGED_BACKUP: &str = "Use another copy, or save a new backup";
pub const AFTER_UNKNOWN_OUTCOME: &str =
    "If the write must not apply twice, check its effect before you repeat it";

/// Not every command takes a user or a client certificate, so the advice names only the token.
const CREDENTIALS: &str =
    "Give valid credentials, such as a token with --token-file or VAULTDB_TOKEN. --help lists the other ways";
const NO_NODE: &str =
    "Is a node running? Start one with `vaultdb dev`, or give its address with --endpoints or \
                       VAULTDB_ENDPOINTS. In etcd mode, it needs VAULTDB_HADDR=localhost:11000";
const NO_RESPONSE: &str =
    "Check that the node is running, and that this is its HTTP address (-haddr). If it is only slow, raise --timeout";
const NOT_A_NODE: &str = "Check that this is the HTTP address (-haddr) of a VaultDB node";
const DISK_FULL: &str = "Free some space, or use another disk";

/// Ends a message with the advice, if there is any.
pub fn with_advice(message: impl Display, advice: Option<&str>) -> String {
    match advice {
        Some(advice) => format!("{message}. {advice}"),
        None => message.to_string(),
    }
}

pub fn for_request(error: &RequestError) -> Option<&'static str> {
    // A node that responds says more than the silence of the others, even if they were tried later.
    if let Some(code) = error.code() {
        return for_code(code);
    }
    let specific = error.failures.iter().rev().find_map(|failure| for_kind(&failure.kind));
    specific.or(error.is_unreachable().then_some(NO_NODE))
}

/// Handles a failure without an error code. A response without one usually comes from a proxy or from another program.
fn for_kind(kind: &ErrorKind) -> Option<&'static str> {
    match kind {
        ErrorKind::Unreachable(_) => kind.tls_failure().map(for_tls),
        ErrorKind::Status { status: 401, .. } => Some(CREDENTIALS),
        ErrorKind::NoAnswer(_) | ErrorKind::Status { status: 502..=504, .. } => Some(NO_RESPONSE),
        ErrorKind::Unexpected(_) | ErrorKind::Status { status: 404 | 405, .. } => Some(NOT_A_NODE),
        ErrorKind::Status { .. } => None,
    }
}

/// docs/reference/errors.md lists the codes.
fn for_code(code: &str) -> Option<&'static str> {
    Some(match code {
        "unauthenticated" => CREDENTIALS,
        "forbidden" => "Use a token or a user that is allowed to do this",
        "would_lose_quorum" => "Start any voters that are down. To replace the only voter, add a node first",
        "no_leader" => {
            "Run `vaultdb status` to see the voters: a majority of them must be running and connected"
        }
        "starting" => "Try again, or use another node. If this lasts, the node's log says what it waits for",
        "overloaded" | "rate_limited" | "behind" => "Try again later, or raise --timeout",
        "internal" => "The node's log has the reason",
        "wrong_cluster" => "Give only the nodes of one cluster in --endpoints",
        "out_of_space" => {
            "Add space to that disk, or delete keys unless `vaultdb status` says that the node stores no writes: \
             see docs/operate/troubleshooting.md, \"A disk is full\""
        }
        "compacted" => "Use a later revision or time, which skips the changes before it. Only a backup still has those",
        "future_revision" => "Give a revision up to the current one",
        "precondition_failed" => "Read the key again: if it exists, `vaultdb get KEY --output json` shows its revision",
        "value_too_large" => "Split the value, or raise value_bytes_max on the nodes",
        "not_an_integer" => "Use another key, or set this one to a number with `vaultdb put`",
        "lease_not_found" => "Get a new one with `vaultdb lease grant`",
        "no_such_member" => "`vaultdb members` lists the names",
        "token_not_found" => "`vaultdb token list` lists the names",
        "user_not_found" => "`vaultdb user list` lists the names",
        "role_not_found" => "`vaultdb role list` lists the names",
        _ => return None,
    })
}

fn for_tls(failure: TlsFailure) -> &'static str {
    match failure {
        TlsFailure::OtherSecret | TlsFailure::UnknownIssuer => {
            "Give the file <data-dir>/ca.pem of this node with --tls-ca or VAULTDB_TLS_CA"
        }
        TlsFailure::InvalidCertificate => {
            "Use a name that the certificate has, or add the name: with --allowed-host, or in the file of --tls-cert if the node has one. Also check the clock and --tls-ca"
        }
        TlsFailure::NoTls => "To connect without TLS, leave out --tls-ca and VAULTDB_TLS_CA",
    }
}

/// Returns the advice for a message that ends with an error of the operating system, and so has no advice of its own.
///
/// Such errors arrive as text from all crates, so this reads the number that [`io::Error`] prints.
pub fn for_system_error(message: &str) -> Option<&'static str> {
    // RocksDB prints no number.
    if message.ends_with("No space left on device") {
        return Some(DISK_FULL);
    }
    let (_, number) = message.strip_suffix(')')?.rsplit_once("(os error ")?;
    Some(match io::Error::from_raw_os_error(number.parse().ok()?).kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => "Check the path",
        io::ErrorKind::IsADirectory => "Give the path of a file",
        io::ErrorKind::AlreadyExists => "Choose another path",
        io::ErrorKind::PermissionDenied => "Check the permissions, or run the command as the owner",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DISK_FULL,
        io::ErrorKind::ReadOnlyFilesystem => "Use a path on a writable file system",
        io::ErrorKind::ConnectionRefused => "Check the address, and that the server is running",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;
    use vaultdb_client::ClientError;

    use super::*;

    fn advice(kinds: &[&ErrorKind]) -> Option<&'static str> {
        let failure = |kind: &&ErrorKind| ClientError { address: "h:1".into(), kind: (*kind).clone() };
        for_request(&RequestError { failures: kinds.iter().map(failure).collect() })
    }

    fn response(status: u16, code: Option<&str>) -> ErrorKind {
        ErrorKind::Status { status, code: code.map(Into::into), message: String::new() }
    }

    #[test]
    fn an_endpoint_that_is_down_does_not_hide_the_failure_of_another() {
        let down = ErrorKind::Unreachable("connection refused".into());
        let plain = ErrorKind::Unreachable("it has no certificate: it does not use TLS".into());
        assert_eq!(advice(&[&down, &down]), Some(NO_NODE));
        for (kind, expected) in [
            (response(503, Some("no_leader")), for_code("no_leader")),
            (response(404, None), Some(NOT_A_NODE)),
            (ErrorKind::NoAnswer("no response within 1s".into()), Some(NO_RESPONSE)),
            (plain, Some(for_tls(TlsFailure::NoTls))),
        ] {
            assert!(expected.is_some(), "{kind}");
            assert_eq!(advice(&[&kind, &down]), expected, "{kind}");
            assert_eq!(advice(&[&down, &kind]), expected, "{kind}");
        }
    }

    /// These are the responses of the etcd port, and of a port with TLS to plain HTTP.
    #[test]
    fn a_response_that_names_the_next_step_gets_no_further_advice() {
        assert_eq!(advice(&[&response(404, Some("no_such_route"))]), None);
        assert_eq!(advice(&[&response(400, None)]), None);
    }

    #[test]
    fn a_system_error_gets_advice_only_at_the_end_of_a_message() {
        let full = io::Error::from(Errno::NOSPC);
        assert_eq!(for_system_error(&format!("f (os error 2): {full}")), Some(DISK_FULL));
        assert_eq!(for_system_error("RocksDB: IO error: No space left on device"), Some(DISK_FULL));
        assert_eq!(for_system_error(&format!("f: {full}. TMPDIR chooses another directory")), None);
        assert_eq!(for_system_error(&format!("f: {}", io::Error::from(Errno::IO))), None);
    }
}
