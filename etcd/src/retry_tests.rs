//! Holds every error against the retry rules of etcd's Go client, which Kubernetes and etcdctl use. The rules are those of
//! `retry.go`, `retry_interceptor.go`, `watch.go` and `lease.go` in `client/v3`.

use super::*;

/// What the client does about an error while its own deadline has not passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resend {
    Never,
    /// Only calls that it holds for repeatable. Of the writes, these are `LeaseGrant`, `LeaseRevoke` and `MoveLeader`. A second
    /// grant leaves an unused lease, which expires. The other two change nothing the second time.
    IfRepeatable,
    Always,
    AfterSignIn,
}

fn resend(error: &Error) -> Resend {
    match (error.code, &*error.text) {
        (Code::DeadlineExceeded | Code::Cancelled, _)
        | (Code::Unavailable, "there is no address available" | "there is no connection available")
        | (_, "etcdserver: rpc not supported for learner") => Resend::Always,
        (
            _,
            "etcdserver: invalid auth token"
            | "etcdserver: user name is empty"
            | "etcdserver: revision of auth store is old",
        ) => Resend::AfterSignIn,
        (Code::Unavailable, _) => Resend::IfRepeatable,
        _ => Resend::Never,
    }
}

/// Whether the client opens a stream of watches again. After "no leader" it also stops renewing leases that require one.
fn resumes(error: &Error) -> bool {
    matches!(error.code, Code::Unavailable | Code::Internal) && *error != Error::NO_LEADER
}

macro_rules! table {
    ($($resend:ident: $($name:ident)*;)*) => { [$($((stringify!($name), Error::$name, Resend::$resend),)*)*] };
}

#[test]
fn the_table_has_every_error_and_what_the_client_does() {
    let table = table! {
        Always: DEADLINE_EXCEEDED;
        AfterSignIn: NO_TOKEN INVALID_TOKEN OUTDATED_TOKEN;
        IfRepeatable: NO_LEADER STOPPED TIMED_OUT READ_TIMED_OUT TIEBREAKER NO_DATA_YET ACCESS_CHANGED;
        Never: EMPTY_KEY KEY_NOT_FOUND VALUE_PROVIDED LEASE_PROVIDED TOO_MANY_OPERATIONS DUPLICATE_KEY INVALID_SORT TOO_LARGE
            LEASE_NOT_FOUND LEASE_EXISTS TTL_TOO_LARGE SESSION_EXPIRED NOT_ELECTED NOBODY_ELECTED NO_LEADER_KEY MEMBER_NOT_FOUND
            NOT_A_LEARNER BAD_TRANSFEREE NODES_JOIN NO_DOWNGRADE COMPACTED FUTURE_REVISION NO_SPACE TOO_MANY_REQUESTS
            AUTH_NOT_ENABLED AUTH_FAILED PERMISSION_DENIED TRUNCATED MESSAGE_TOO_LARGE USER_NOT_FOUND ROLE_NOT_FOUND EMPTY_ROLE
            NO_PERMISSION INVALID_MANAGEMENT;
    };
    for (name, error, expected) in &table {
        assert_eq!(resend(error), *expected, "{name}");
    }
    for &name in Error::NAMES {
        assert!(table.iter().any(|(listed, ..)| *listed == name), "add {name} to the table");
    }
}

#[test]
fn a_write_that_may_be_applied_is_never_sent_again() {
    let may_be_applied: [Error; 4] = [
        WriteError::unknown("lost").into(),
        AdminError::Unknown { reason: "lost".into() }.into(),
        TxnError::from(WriteError::unknown("lost")).into(),
        TxnError::ResultsUnavailable { revision: 2, cause: ReadError::NoLeader }.into(),
    ];
    for error in may_be_applied {
        for sent in [error.clone(), error.at_deadline()] {
            assert!(matches!(resend(&sent), Resend::Never | Resend::IfRepeatable), "{sent:?}");
        }
    }
}

#[test]
fn a_scan_that_runs_out_of_time_is_repeated_and_no_overload() {
    for error in [Error::from(ReadError::TimedOut), Error::of_later_part(ReadError::Overloaded)] {
        assert_eq!(resend(&error), Resend::IfRepeatable);
        assert_eq!(error.at_deadline(), Error::DEADLINE_EXCEEDED);
    }
}

#[test]
fn only_a_lost_leader_ends_the_watches_of_a_client() {
    let passing =
        [ReadError::TimedOut, ReadError::NoLeader, ReadError::Unavailable, ReadError::Behind { revision: 1 }];
    for error in passing.map(Error::from).into_iter().chain([Error::STOPPED]) {
        assert!(resumes(&error.clone().resumable()), "{error:?}");
    }
    assert!(!resumes(&Error::NO_LEADER));
}

#[test]
fn a_following_cluster_is_asked_again_only_if_waiting_helps() {
    let reason = || "it follows http://source:2379".to_owned();
    let write = Error::from(WriteError::Following { reason: reason() });
    assert!(write.text.contains("http://source:2379"));
    for error in [write, Refusal::Following.into(), ReadError::FollowingPaused { reason: reason() }.into()] {
        assert_eq!((resend(&error), error.clone().at_deadline()), (Resend::Never, error));
    }
    for error in [Error::from(ReadError::SourceUnavailable { reason: reason() }), Refusal::NotCopied.into()] {
        assert!(resend(&error) == Resend::IfRepeatable && resumes(&error), "{error:?}");
    }
}
