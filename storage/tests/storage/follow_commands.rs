//! What each command of a following store refuses, and what it leaves behind.

use vaultdb_kv::follow::FollowOutcome::{self, *};
use vaultdb_kv::follow::{Credentials, FollowStep, KeyChange, Phase, StagingKind};
use vaultdb_kv::limits::{KEY_BYTES_MAX, LEASED_KEY_BYTES_MAX};
use vaultdb_kv::{
    ApplyResult, Command, ConditionalWrite, IdempotencyKey, Key, LeaseId, LeaseTerms, Refusal, Ttl,
    Versioned, Write,
};
use vaultdb_storage::StateMachine;

use crate::common::follow::{attempt, begin, commit, copy, put, run, stage, stage_sorted, start, COPY};
use crate::common::history::{apply, delete_all, events, refusal, set, state_at, BEGIN, NEWEST};
use crate::common::store::{key, tiny};

fn empty() -> StateMachine {
    let store = StateMachine::in_memory(tiny());
    apply(&store, &[NEWEST]);
    store
}

/// At revision 10, with key 1 of revision 5.
fn following() -> StateMachine {
    let store = empty();
    run(&store, start(7, 10));
    copy(&store, 10, vec![put(1, 5, "a")]);
    store
}

#[track_caller]
fn refuses(store: &StateMachine, step: FollowStep, outcome: FollowOutcome) {
    let state =
        || (store.follow(), store.revision(), store.leases().clone(), state_at(store, store.revision()));
    let before = state();
    assert_eq!(attempt(store, step), outcome);
    assert_eq!(state(), before);
}

fn lease(number: i64) -> LeaseId {
    LeaseId::new(number).unwrap()
}

fn leased(key: Key, revision: u64, id: LeaseId) -> KeyChange {
    KeyChange::put(key, Versioned { lease: Some(id), ..Versioned::new("v".into(), revision) })
}

#[test]
fn a_start_needs_no_keys_and_a_source_that_is_ahead() {
    let store = StateMachine::in_memory(tiny());
    apply(&store, &[BEGIN]);
    refuses(&store, start(7, 9), Stale);
    apply(&store, &[NEWEST, set([1], "a")]);
    refuses(&store, start(7, 9), HasKeys);
    apply(
        &store,
        &[delete_all(), Write::GrantLease(LeaseTerms { id: lease(1), ttl: Ttl::MIN, owner: None }).into()],
    );
    refuses(&store, start(7, 3), SourceBehind);
    refuses(&store, FollowStep::Stop, Stale);
    run(&store, start(7, 4));
    assert_eq!((store.follow().phase(), store.leases().count()), (Phase::Copying, 0));
    assert_eq!(store.follow().check_readable(), Err(Refusal::NotCopied));
    refuses(&store, begin(&store, 3, COPY), Invalid);
    refuses(&store, begin(&store, 4, StagingKind::Revision), NotCopied);
    refuses(&store, FollowStep::Apply { after: 3, until: 4, changes: Vec::new() }, NotCopied);
    refuses(&store, FollowStep::Promote { after: 3 }, NotCopied);
    refuses(&store, FollowStep::ForcePromote { revision: 99 }, NotCopied);
}

#[test]
fn an_unused_source_is_followed_from_its_first_event() {
    let store = empty();
    run(&store, start(7, 1));
    run(&store, begin(&store, 1, COPY));
    refuses(&store, stage(&store, &[put(1, 1, "a")]), Invalid);
    run(&store, commit(&store));
    run(&store, FollowStep::Apply { after: 1, until: 2, changes: vec![put(1, 2, "a")] });
    assert_eq!((store.follow().phase(), events(&store, 0).unwrap().len()), (Phase::Following, 1));
}

#[test]
fn a_stop_during_the_first_copy_leaves_an_empty_cluster() {
    let store = empty();
    run(&store, start(7, 10));
    run(&store, FollowStep::SetLeases(vec![(lease(1), Some(Ttl::MIN))]));
    run(&store, begin(&store, 10, COPY));
    run(&store, stage(&store, &[put(1, 5, "a")]));
    run(&store, start(7, 10));
    assert_eq!(
        store.follow().staging().map(|staging| staging.bytes),
        Some(put(1, 5, "a").bytes() as u64),
        "the copy resumes"
    );
    run(&store, FollowStep::Stop);
    assert_eq!((store.follow().phase(), store.leases().count()), (Phase::None, 0));
    assert_eq!(apply(&store, &[set([2], "b")])[0].revision, 2);
    assert!(state_at(&store, 2).unwrap().into_keys().eq([key(2)]));
}

#[test]
fn a_later_stop_keeps_the_keys_read_only_and_drops_the_credentials() {
    let store = following();
    run(&store, FollowStep::Stop);
    assert_eq!(store.follow().following.as_ref().unwrap().source.credentials, Credentials::default());
    assert_eq!(apply(&store, &[set([2], "b")])[0].result, ApplyResult::Refused(Refusal::Following));
    refuses(&store, FollowStep::Apply { after: 10, until: 11, changes: Vec::new() }, Stale);
    refuses(&store, FollowStep::Promote { after: 10 }, Stale);
    refuses(&store, start(8, 99), OtherSource);
    refuses(&store, start(7, 9), SourceBehind);
    run(&store, start(7, 10));
    assert_eq!(store.follow().phase(), Phase::Following);
}

#[test]
fn a_refused_write_is_not_remembered() {
    let store = following();
    let write = Write::Set { pairs: vec![(key(1), "b".into())] };
    let write = ConditionalWrite::new(write, Vec::new(), IdempotencyKey::new("once").ok());
    let write = [Command::ConditionalWrite(write.into())];
    assert_eq!(apply(&store, &write)[0].result, ApplyResult::Refused(Refusal::Following));
    refuses(&store, FollowStep::Promote { after: 9 }, Stale);
    run(&store, FollowStep::Promote { after: 10 });
    assert_eq!(apply(&store, &write)[0].result, ApplyResult::Set);
    let after = Versioned { value: "b".into(), revision: 11, created: 5, version: 2, lease: None };
    let event = events(&store, 11).unwrap().remove(0);
    assert_eq!((event.before, event.after), (put(1, 5, "a").after(), Some(after)));
    assert_eq!(events(&store, 10), Err(Refusal::Compacted { oldest: 11 }), "the source had events there");
}

#[test]
fn a_forced_promotion_skips_revisions() {
    let store = following();
    run(&store, FollowStep::halt("why"));
    refuses(&store, FollowStep::ForcePromote { revision: 10 }, Invalid);
    refuses(&store, FollowStep::ForcePromote { revision: u64::MAX }, Invalid);
    assert_eq!(attempt(&store, FollowStep::ForcePromote { revision: 1_000 }), Forced { after: 10 });
    assert_eq!(apply(&store, &[set([2], "b")])[0].revision, 1_001);
    assert_eq!(state_at(&store, 11), Err(Refusal::Compacted { oldest: 1_000 }));
    assert_eq!(state_at(&store, 1_001).unwrap().len(), 2);
}

#[test]
fn a_recovered_cluster_stops_following() {
    let store = following();
    apply(&store, &[Command::AdvanceRevision { by: 100 }]);
    assert_eq!((store.follow().phase(), store.revision()), (Phase::Stopped, 110));
}

#[test]
fn times_begin_with_the_copy() {
    let store = empty();
    let timed = |unix_ms, command: Command| {
        drop(apply(&store, &[Command::Timed { unix_ms, command: command.into() }]))
    };
    run(&store, start(7, 10));
    run(&store, begin(&store, 10, COPY));
    timed(100, Command::follow(1, commit(&store)));
    // It has the time of the leader's whole batch.
    timed(200, set([1], "refused"));
    run(&store, FollowStep::Apply { after: 10, until: 11, changes: vec![put(1, 11, "a")] });
    let found = [99, 100, 199, 200].map(|at| store.history().unwrap().revision_at(at, 300).map_err(refusal));
    assert_eq!(found, [Err(Refusal::Compacted { oldest: 10 }), Ok(Ok(10)), Ok(Ok(10)), Ok(Ok(11))]);
}

#[test]
fn events_must_continue_the_records() {
    let store = following();
    let apply =
        |until, changes: &[KeyChange]| FollowStep::Apply { after: 10, until, changes: changes.to_vec() };
    refuses(&store, apply(10, &[]), Invalid);
    refuses(&store, apply(u64::MAX, &[]), Invalid);
    refuses(&store, apply(11, &[put(2, 10, "")]), Invalid);
    refuses(&store, apply(11, &[put(2, 12, "")]), Invalid);
    refuses(&store, apply(12, &[put(2, 12, ""), put(3, 11, "")]), Invalid);
    run(&store, begin(&store, 11, StagingKind::Revision));
    refuses(&store, stage(&store, &[put(2, 12, "")]), Invalid);
    for bad in [put(1, 11, ""), KeyChange::delete(key(3), 11), put(2, 11, "")] {
        let changes = [put(2, 11, ""), bad];
        refuses(&store, apply(11, &changes), Diverged { revision: 11 });
        refuses(&store, stage(&store, &changes), Diverged { revision: 11 });
    }
    run(&store, stage(&store, &[put(2, 11, "")]));
    refuses(&store, stage(&store, &[put(2, 11, "")]), Diverged { revision: 11 });
    assert_eq!(attempt(&store, apply(12, &[put(2, 11, ""), put(2, 12, "")])), Diverged { revision: 12 });
    assert_eq!((store.revision(), store.follow().staging()), (11, None));
}

#[test]
fn a_revision_is_sorted_in_all_its_parts_or_in_none() {
    let (store, puts) = (following(), [2, 3, 4].map(|number| put(number, 11, "")));
    run(&store, begin(&store, 11, StagingKind::Revision));
    run(&store, stage(&store, &puts[..1]));
    refuses(&store, stage_sorted(&store, &puts[1..]), Invalid);
    run(&store, begin(&store, 11, StagingKind::Revision));
    refuses(&store, stage_sorted(&store, &[put(3, 11, ""), put(3, 11, "")]), Invalid);
    refuses(&store, stage_sorted(&store, &[put(1, 11, "")]), Diverged { revision: 11 });
    run(&store, stage_sorted(&store, &puts[..2]));
    refuses(&store, stage_sorted(&store, &puts[1..]), Invalid);
    refuses(&store, stage(&store, &puts[1..]), Invalid);
    run(&store, stage_sorted(&store, &puts[2..]));
    run(&store, commit(&store));
    assert!(events(&store, 11).unwrap().into_iter().map(KeyChange::from).eq(puts));
}

#[test]
fn a_copy_must_be_in_order_and_not_newer_than_its_revision() {
    let store = following();
    run(&store, begin(&store, 20, COPY));
    run(&store, stage(&store, &[put(3, 11, "")]));
    let tombstone = KeyChange::put(key(4), Versioned { version: 0, ..Versioned::new("".into(), 11) });
    for bad in
        [&[put(3, 11, "")][..], &[put(5, 11, ""), put(4, 11, "")], &[put(4, 21, "")], &[tombstone], &[]]
    {
        refuses(&store, stage(&store, bad), Invalid);
    }
}

#[test]
fn a_lease_of_the_source_stays_while_it_has_keys() {
    let (store, id, ttl) = (following(), lease(1), Ttl::try_from(60).unwrap());
    let known = || store.leases().get(id).map(|lease| (lease.terms.ttl, lease.is_ending()));
    run(&store, FollowStep::Apply { after: 10, until: 11, changes: vec![leased(key(2), 11, id)] });
    assert_eq!(known(), Some((Ttl::MIN, true)));
    run(&store, FollowStep::SetLeases(vec![(id, Some(ttl))]));
    assert_eq!(known(), Some((ttl, false)));
    assert_eq!(store.leases().get(id).unwrap().terms.owner.as_deref(), Some(LeaseTerms::SOURCE_OWNER));
    run(&store, FollowStep::SetLeases(vec![(id, None)]));
    assert_eq!(known(), Some((ttl, true)));
    run(&store, FollowStep::Apply { after: 11, until: 12, changes: vec![KeyChange::delete(key(2), 12)] });
    run(&store, FollowStep::SetLeases(vec![(id, None)]));
    assert_eq!(known(), None);
}

#[test]
fn a_standby_takes_more_leased_keys_than_a_client_may_write() {
    let (store, prefix) = (following(), "k".repeat(KEY_BYTES_MAX - 8));
    apply(&store, &[vaultdb_kv::Command::RaiseVersion { to: vaultdb_kv::version::SOURCE_LEASES }]);
    run(&store, begin(&store, 20, COPY));
    let change = |number: usize| leased(Key::new(format!("{number:08}{prefix}")).unwrap(), 11, lease(1));
    let part = |first| attempt(&store, stage(&store, &Vec::from_iter((first..first + 512).map(change))));
    let mut outcomes = (0..LEASED_KEY_BYTES_MAX / KEY_BYTES_MAX).step_by(512).map(part);
    assert_eq!(outcomes.find(|outcome| *outcome != Done), None);
}

#[test]
fn a_forced_promotion_ends_no_lease() {
    let (store, id) = (following(), lease(1));
    apply(&store, &[vaultdb_kv::Command::RaiseVersion { to: vaultdb_kv::version::SOURCE_LEASES }]);
    run(&store, FollowStep::Apply { after: 10, until: 11, changes: vec![leased(key(2), 11, id)] });
    assert_eq!(attempt(&store, FollowStep::ForcePromote { revision: 100 }), Forced { after: 11 });
    let known = store.leases().get(id).map(|lease| (lease.terms.ttl.seconds(), lease.is_ending()));
    assert_eq!(known, Some((60, false)));
}
