//! Commands for tests of a following store.

use vaultdb_kv::follow::{
    CopyProgress, Credentials, FollowOutcome, FollowStep, KeyChange, Source, StagingKind,
};
use vaultdb_kv::{ApplyResult, Command, Revision, Value, Versioned};
use vaultdb_storage::StateMachine;

use super::history::apply;
use super::store::key;

pub const COPY: StagingKind = StagingKind::Copy { source_keys: 0 };

pub fn start(cluster_id: u64, source_revision: Revision) -> FollowStep {
    let credentials = Credentials { password: Some("secret".into()), ..Credentials::default() };
    let source = Source { urls: vec!["http://source".into()], cluster_id, upstream: Vec::new(), credentials };
    FollowStep::Start { source, source_revision }
}

/// Creates a key.
pub fn put(number: u64, revision: Revision, value: impl Into<Value>) -> KeyChange {
    KeyChange::put(key(number), Versioned::new(value.into(), revision))
}

pub fn begin(store: &StateMachine, revision: Revision, kind: StagingKind) -> FollowStep {
    FollowStep::BeginStaging { sequence: store.follow().sequence, after: store.revision(), revision, kind }
}

pub fn stage(store: &StateMachine, changes: &[KeyChange]) -> FollowStep {
    let progress = CopyProgress { last_key: changes.last().map(|change| change.key.clone()), keys: 0 };
    FollowStep::Stage { sequence: store.follow().sequence, changes: changes.to_vec(), progress }
}

/// A part of a revision that claims that its keys ascend.
pub fn stage_sorted(store: &StateMachine, changes: &[KeyChange]) -> FollowStep {
    let state = store.follow();
    let keys = state.staging().unwrap().changes + changes.len() as u64;
    let progress = CopyProgress { last_key: changes.last().map(|change| change.key.clone()), keys };
    FollowStep::Stage { sequence: state.sequence, changes: changes.to_vec(), progress }
}

pub fn commit(store: &StateMachine) -> FollowStep {
    FollowStep::Commit { sequence: store.follow().sequence }
}

/// Applies a step in the current epoch.
pub fn attempt(store: &StateMachine, step: FollowStep) -> FollowOutcome {
    match apply(store, &[Command::follow(store.follow().epoch, step)]).remove(0).result {
        ApplyResult::Follow(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub fn run(store: &StateMachine, step: FollowStep) {
    assert_eq!(attempt(store, step), FollowOutcome::Done);
}

/// Stages a copy or a revision in parts of 1,000 changes. The changes of a copy may be in any order.
pub fn stage_all(store: &StateMachine, revision: Revision, kind: StagingKind, mut changes: Vec<KeyChange>) {
    if kind != StagingKind::Revision {
        changes.sort_by(|a, b| a.key.cmp(&b.key));
    }
    run(store, begin(store, revision, kind));
    changes.chunks(1_000).for_each(|part| run(store, stage(store, part)));
}

pub fn copy(store: &StateMachine, revision: Revision, changes: Vec<KeyChange>) {
    stage_all(store, revision, COPY, changes);
    run(store, commit(store));
}
