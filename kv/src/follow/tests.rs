use super::*;
use crate::limits::*;
use crate::{Command, Key, Versioned};

fn put(value_bytes: usize) -> KeyChange {
    KeyChange::put(Key::new("k").expect("short"), Versioned::new(vec![0; value_bytes].into(), 2))
}

fn is_decoded(step: FollowStep) -> bool {
    let command = Command::follow(1, step);
    let decoded = postcard::from_bytes::<Command>(&postcard::to_vec(&command).expect("encode"));
    decoded.is_ok_and(|decoded| decoded == command)
}

fn source() -> Source {
    let credentials = Credentials { password: Some("secret".into()), ..Credentials::default() };
    Source { urls: vec!["u".into()], cluster_id: 7, upstream: vec![8], credentials }
}

#[test]
fn exactly_the_changes_that_fit_are_decoded() {
    let half = BATCH_BYTES_MAX / 2 - put(0).bytes();
    for (changes, fitting) in [
        (vec![put(0); FOLLOW_CHANGES_MAX + 1], FOLLOW_CHANGES_MAX),
        (vec![put(half), put(half), put(0)], 2),
        (vec![put(VALUE_BYTES_MAX_MAX), put(0)], 1),
        (vec![put(VALUE_BYTES_MAX_MAX + 1)], 0),
    ] {
        assert_eq!(fitting_changes(&changes), fitting);
        let apply =
            |changes: &[KeyChange]| FollowStep::Apply { after: 1, until: 2, changes: changes.to_vec() };
        assert!(is_decoded(apply(&changes[..fitting])) && !is_decoded(apply(&changes)));
    }
}

#[test]
fn a_source_beyond_the_limits_is_refused() {
    let start = |source| FollowStep::Start { source, source_revision: 1 };
    assert!(is_decoded(start(source())));
    let key = Some("k".repeat(SOURCE_CREDENTIAL_BYTES_MAX + 1));
    for bad in [
        Source { urls: Vec::new(), ..source() },
        Source { urls: vec!["u".into(); SOURCE_URLS_MAX + 1], ..source() },
        Source { urls: vec!["u".repeat(SOURCE_URL_BYTES_MAX + 1)], ..source() },
        Source { upstream: vec![1; UPSTREAM_CLUSTERS_MAX + 1], ..source() },
        Source { credentials: Credentials { key, ..Credentials::default() }, ..source() },
    ] {
        assert!(bad.check().is_err() && !is_decoded(start(bad)));
    }
}

#[test]
fn a_long_reason_is_cut_between_characters() {
    let reason = "€".repeat(HALT_REASON_BYTES_MAX);
    assert!(is_decoded(FollowStep::halt(&reason)) && !is_decoded(FollowStep::Halt { reason }));
    assert_eq!(FollowStep::halt("short"), FollowStep::Halt { reason: "short".into() });
}

#[test]
fn credentials_are_not_shown() {
    assert!(!format!("{0} {0:?}", source()).contains("secret"));
}

/// A change of these bytes would make existing logs unreadable.
#[test]
fn encoding_is_pinned() {
    let encode = |step| postcard::to_vec(&Command::follow(1, step)).expect("encode");
    let start = encode(FollowStep::Start { source: source(), source_revision: 9 });
    assert_eq!(start, [&[16, 1, 0, 1, 1, b'u', 7, 1, 8, 0, 0, 0, 0, 1, 6][..], b"secret", &[9]].concat());
    let apply = encode(FollowStep::Apply { after: 1, until: 3, changes: vec![put(1)] });
    assert_eq!(apply, [16, 1, 4, 1, 3, 1, 1, b'k', 2, 1, 1, 0, 2, 1, 0]);
    assert_eq!(encode(FollowStep::Stop), [16, 1, 9]);
}

#[test]
fn the_state_has_its_old_encoding_unless_credentials_are_taken() {
    let plain = Following {
        source: source(),
        has_copy: true,
        pause: None,
        staging: None,
        problem: None,
        taken: None,
    };
    let state = |following| FollowState { following, ..FollowState::default() };
    for following in [None, Some(plain.clone())] {
        let old = postcard::to_vec(&([0u64; 4], &following)).expect("encode");
        assert_eq!(postcard::to_vec(&state(following)).expect("encode"), old);
    }
    let taking = state(Some(Following { taken: Some(Default::default()), ..plain }));
    assert_eq!(postcard::from_bytes(&postcard::to_vec(&taking).expect("encode")), Ok(taking));
}
