//! Applies the commands by which a standby follows its source (ADR 33).
//!
//! Invariant: while a cluster follows, its revision is one of its source's, and only these commands change keys and leases.

use std::sync::Arc;

use vaultdb_kv::follow::{
    CopyProgress, CredentialChange, CredentialReport, Credentials, FollowCommand, FollowOutcome, FollowState,
    FollowStep, Following, KeyChange, Pause, Source, SourceLease, Staging, StagingKind, TakenCredentials,
};
use vaultdb_kv::{version, Attribution, KeyBounds, KeySet, Lease, LeaseState, LeaseTerms, Revision};

use super::key_writes::KeyWrites;
use super::source_changes::{self, LargeWrite};
use super::staged_parts::{Checked, Extended, StagedParts, REVISION_MAX};
use crate::error::ReadFailure;
use crate::state::changes::{Changes, Metadata};

/// The revision of a store that was never written to, both in VaultDB and in etcd.
const UNUSED: Revision = 1;

type Outcome = Result<FollowOutcome, ReadFailure>;

/// Returns whether a step needs a batch of its own, because it reads the engine directly or writes files.
pub(super) fn is_alone(step: &FollowStep) -> bool {
    matches!(
        step,
        FollowStep::Start { .. }
            | FollowStep::StartWithCredentials { .. }
            | FollowStep::BeginStaging { .. }
            | FollowStep::Stage { .. }
            | FollowStep::Amend { .. }
            | FollowStep::Commit { .. }
    )
}

/// Applies the follow command of one log entry.
pub(super) struct FollowWrites<'w, 's, 'e> {
    pub(super) keys: &'w mut KeyWrites<'s>,
    pub(super) changes: &'w mut Changes<'e>,
    /// The state before the batch.
    pub(super) before: &'w Metadata,
}

impl FollowWrites<'_, '_, '_> {
    pub(super) fn apply(&mut self, FollowCommand { epoch, step }: &FollowCommand) -> Outcome {
        if is_alone(step) {
            self.keys.overlay.stored.check_may_wait()?;
        }
        let state = self.state().clone();
        // A command of another epoch was proposed before the last start, pause or promotion.
        if *epoch != state.epoch || self.keys.version < version::FOLLOWING {
            return Ok(FollowOutcome::Stale);
        }
        if let FollowStep::Start { source, source_revision }
        | FollowStep::StartWithCredentials { source, source_revision, .. } = step
        {
            return self.start(state.following.as_ref(), source, *source_revision, taken_after(step, &state));
        }
        match &state.following {
            Some(following) => self.apply_step(&state, following, step),
            None => Ok(FollowOutcome::Stale),
        }
    }

    /// Applies a step in a cluster that already follows. A step that expects another revision or staging area is stale.
    fn apply_step(&mut self, state: &FollowState, following: &Following, step: &FollowStep) -> Outcome {
        let current = self.keys.revision;
        let staged = |sequence| {
            state
                .staging()
                .filter(|_| sequence == state.sequence)
                .map(|staging| StagedParts { staging, sequence })
        };
        match *step {
            FollowStep::Stop => self.stop(),
            FollowStep::Apply { .. } | FollowStep::Promote { .. } | FollowStep::ForcePromote { .. }
                if !following.has_copy =>
            {
                return Ok(FollowOutcome::NotCopied)
            }
            FollowStep::ForcePromote { revision } => return Ok(self.force_promotion(revision)),
            _ if following.pause.is_some() => return Ok(FollowOutcome::Stale),
            FollowStep::BeginStaging { sequence, after, revision, kind }
                if (sequence, after) == (state.sequence, current) =>
            {
                return Ok(self.begin_staging(following.has_copy, revision, kind))
            }
            FollowStep::Stage { sequence, ref changes, ref progress } => {
                return self.extend(staged(sequence).map(|parts| parts.stage(self.keys, changes, progress)))
            }
            FollowStep::Amend { sequence, until, ref changes } => {
                return self.extend(staged(sequence).map(|parts| parts.amend(self.keys, until, changes)))
            }
            FollowStep::Commit { sequence } => {
                return staged(sequence).map_or(Ok(FollowOutcome::Stale), |parts| self.commit(&parts))
            }
            FollowStep::Apply { after, until, ref changes } if after == current => {
                return self.apply_revisions(until, changes)
            }
            FollowStep::SetLeases(ref leases) => return Ok(self.set_leases(leases)),
            FollowStep::TakeCredentials { sequence, ref changes, ref report } => {
                return Ok(self.take_credentials(sequence, changes, report.as_ref()))
            }
            FollowStep::NoteProblem { ref reason } => {
                self.following().problem = Some(reason.clone()).filter(|reason| !reason.is_empty())
            }
            FollowStep::Halt { ref reason } => self.pause(Pause::Halted { reason: reason.clone() }),
            FollowStep::Promote { after } if after == current => self.begin_epoch(None),
            FollowStep::Start { .. }
            | FollowStep::StartWithCredentials { .. }
            | FollowStep::BeginStaging { .. }
            | FollowStep::Apply { .. }
            | FollowStep::Promote { .. } => return Ok(FollowOutcome::Stale),
        }
        Ok(FollowOutcome::Done)
    }

    /// Stops following. A standby that has a copy pauses, and one without a copy becomes an ordinary cluster again.
    pub(super) fn stop(&mut self) {
        match self.state().following.as_ref().map(|following| following.has_copy) {
            None => {}
            Some(false) => {
                self.keys.leases.clear();
                self.begin_epoch(None);
            }
            Some(true) => {
                self.following().source.credentials = Credentials::default();
                self.pause(Pause::Stopped);
            }
        }
    }

    fn start(
        &mut self,
        old: Option<&Following>,
        source: &Source,
        source_revision: Revision,
        taken: Option<Arc<TakenCredentials>>,
    ) -> Outcome {
        let current = self.keys.revision;
        let resumed = old.filter(|old| old.source.cluster_id == source.cluster_id);
        let has_copy = old.is_some_and(|old| old.has_copy);
        let is_behind = match old {
            // Only a paused standby is compared. A running one may have advanced since the source reported its revision.
            Some(old) if has_copy => old.pause.is_some() && source_revision < current,
            Some(_) | None => source_revision <= current && (source_revision, current) != (UNUSED, UNUSED),
        };
        if has_copy && resumed.is_none() {
            return Ok(FollowOutcome::OtherSource);
        }
        if old.is_none() && self.has_keys()? {
            return Ok(FollowOutcome::HasKeys);
        }
        if is_behind {
            return Ok(FollowOutcome::SourceBehind);
        }
        if resumed.is_none() {
            self.keys.leases.clear();
        }
        let staging = resumed.and_then(|old| old.staging.clone());
        self.begin_epoch(Some(Following {
            source: source.clone(),
            has_copy,
            pause: None,
            staging,
            problem: None,
            taken,
        }));
        Ok(FollowOutcome::Done)
    }

    fn force_promotion(&mut self, revision: Revision) -> FollowOutcome {
        let after = self.keys.revision;
        if revision <= after || revision > REVISION_MAX {
            return FollowOutcome::Invalid;
        }
        self.keys.skip_revisions(revision - after);
        if self.keys.version >= version::SOURCE_LEASES {
            self.revive_leases();
        }
        self.begin_epoch(None);
        FollowOutcome::Forced { after }
    }

    /// Lets the leases that have ended at the source expire here like any other. The source may have given their keys another lease in
    /// a write that has not arrived.
    fn revive_leases(&mut self) {
        let log_index = self.changes.log_id.index;
        for lease in self.keys.leases.ending() {
            let id = lease.terms.id;
            let ttl = lease.terms.ttl.max(Lease::of_unknown_terms(id).terms.ttl);
            self.keys.leases.replace(Lease::new(LeaseTerms::of_source(id, ttl), lease.granted_ms, log_index));
        }
    }

    fn has_keys(&self) -> Result<bool, ReadFailure> {
        let all = KeySet::Range(KeyBounds::default());
        let mut has_keys = false;
        self.keys.overlay.stored.scan_records(&all, self.keys.revision.into(), false, &mut |_, _, _| {
            has_keys = true;
            Ok(false)
        })?;
        Ok(has_keys)
    }

    /// Pauses the standby. The staged changes are discarded, because the source may have changed its history since it sent them.
    fn pause(&mut self, pause: Pause) {
        let old = self.following().clone();
        self.begin_epoch(Some(Following { pause: Some(pause), staging: None, problem: None, ..old }));
    }

    fn begin_epoch(&mut self, following: Option<Following>) {
        if following.as_ref().is_none_or(|following| following.staging.is_none()) {
            self.discard();
        }
        let state = self.state_mut();
        state.epoch += 1;
        state.following = following;
    }

    fn begin_staging(&mut self, has_copy: bool, revision: Revision, kind: StagingKind) -> FollowOutcome {
        if kind == StagingKind::Revision && !has_copy {
            return FollowOutcome::NotCopied;
        }
        let is_unused = !has_copy && (revision, self.keys.revision) == (UNUSED, UNUSED);
        if (revision <= self.keys.revision && !is_unused) || revision > REVISION_MAX {
            return FollowOutcome::Invalid;
        }
        let progress = CopyProgress::default();
        self.set_staging(Some(Staging {
            kind,
            revision,
            parts: 0,
            changes: 0,
            bytes: 0,
            leased_bytes: 0,
            progress,
        }));
        FollowOutcome::Done
    }

    /// Stores checked changes in the staging area. `checked` is `None` if the command expects another staging area.
    fn extend(&mut self, checked: Option<Checked>) -> Outcome {
        Ok(match checked.transpose()? {
            None => FollowOutcome::Stale,
            Some(Err(refused)) => refused,
            Some(Ok(Extended { staging, entries })) => {
                self.set_staging(Some(staging));
                self.changes.staging.entries = entries;
                FollowOutcome::Done
            }
        })
    }

    /// Writes all staged changes to the keys in one atomic step.
    fn commit(&mut self, parts: &StagedParts<'_>) -> Outcome {
        let staging = parts.staging;
        let mut copied_records = self.state().copied_records;
        let stored = self.keys.overlay.stored;
        let revision = staging.revision;
        if revision < staging.needed_revision() {
            return Ok(FollowOutcome::Invalid);
        }
        let is_copy = staging.kind != StagingKind::Revision && revision > self.keys.revision;
        let mut write = LargeWrite::begin(self.keys, revision)?;
        parts.read(stored, |batch| {
            if !is_copy {
                return write.add_events(batch);
            }
            for change in batch {
                write.add_copied(change, Attribution::default(), copied_records)?;
                copied_records += 1;
            }
            Ok(())
        })?;
        self.changes.bulk = write.finish()?;
        if is_copy {
            // A copy has no events, so the history is compacted up to its revision.
            self.keys.skip_revisions(0);
            let state = self.state_mut();
            state.copied_at = revision;
            state.copied_records = copied_records;
        }
        self.following().has_copy = true;
        self.discard();
        Ok(FollowOutcome::Done)
    }

    fn apply_revisions(&mut self, until: Revision, changes: &[KeyChange]) -> Outcome {
        let after = self.keys.revision;
        let revisions = changes.iter().map(|change| change.revision);
        // The changes must be in order, and lie between the next revision and `until`.
        let is_in_order = [after + 1].into_iter().chain(revisions).chain([until, REVISION_MAX]).is_sorted();
        if !is_in_order {
            return Ok(FollowOutcome::Invalid);
        }
        let outcome = source_changes::apply_revisions(self.keys, changes)?;
        if outcome == FollowOutcome::Done {
            self.keys.revision = until;
        }
        if self.keys.revision > after {
            self.discard();
        }
        Ok(outcome)
    }

    fn set_leases(&mut self, source_leases: &[SourceLease]) -> FollowOutcome {
        let is_limited = source_changes::limits_leases(self.keys);
        let leases = &mut self.keys.leases;
        let log_index = self.changes.log_id.index;
        let time_ms = self.keys.history.map_or(0, |history| history.time_ms);
        let new = source_leases.iter().filter(|(id, ttl)| ttl.is_some() && leases.get(*id).is_none());
        if is_limited && !leases.has_room_for_leases(new.count()) {
            return FollowOutcome::TooManyLeases;
        }
        for &(id, ttl) in source_leases {
            // A lease without a TTL has ended in the source. It stays here until the deletes of its keys have arrived.
            match (ttl, leases.get(id).cloned()) {
                (Some(ttl), Some(known)) if known.terms.ttl == ttl && !known.is_ending() => {}
                (Some(ttl), _) => leases.put(Lease::new(LeaseTerms::of_source(id, ttl), time_ms, log_index)),
                (None, Some(_)) if leases.key_count(id) == 0 => leases.remove(id),
                (None, Some(known)) => leases.put(Lease { state: LeaseState::Ending, ..known }),
                (None, None) => {}
            }
        }
        FollowOutcome::Done
    }

    fn take_credentials(
        &mut self,
        sequence: u64,
        changes: &[CredentialChange],
        report: Option<&CredentialReport>,
    ) -> FollowOutcome {
        let Some(mut taken) = self.state().taken().filter(|taken| taken.sequence == sequence).cloned() else {
            return FollowOutcome::Stale;
        };
        let new = Arc::make_mut(&mut taken);
        if !changes.is_empty() {
            new.apply(
                changes,
                Arc::make_mut(self.changes.tokens.get_or_insert_with(|| self.before.tokens.clone())),
            );
        }
        new.sequence += 1;
        if let Some(report) = report {
            new.report = report.clone();
        }
        self.following().taken = Some(taken);
        FollowOutcome::Done
    }

    fn discard(&mut self) {
        if self.state().staging().is_some() {
            self.set_staging(None);
        }
    }

    fn set_staging(&mut self, staging: Option<Staging>) {
        let is_empty = |staging: Option<&Staging>| staging.is_none_or(|staging| staging.parts == 0);
        self.changes.staging.discards |= is_empty(staging.as_ref()) && !is_empty(self.state().staging());
        self.following().staging = staging;
        self.state_mut().sequence += 1;
    }

    fn state(&self) -> &Arc<FollowState> {
        self.changes.follow.as_ref().unwrap_or(&self.before.follow)
    }

    /// Returns the state for a change. The engine cannot buffer a batch that has called this.
    fn state_mut(&mut self) -> &mut FollowState {
        Arc::make_mut(self.changes.follow.get_or_insert_with(|| self.before.follow.clone()))
    }

    fn following(&mut self) -> &mut Following {
        self.state_mut()
            .following
            .as_mut()
            .expect("only a start is applied in a cluster that does not follow")
    }
}

/// Returns the credentials that count as taken from the source after a start. The tokens that were taken before it are among them.
fn taken_after(start: &FollowStep, state: &FollowState) -> Option<Arc<TakenCredentials>> {
    let FollowStep::StartWithCredentials { has_passwords, .. } = *start else {
        return state.taken().cloned();
    };
    let tokens = state.taken().map(|taken| taken.tokens.clone()).unwrap_or_default();
    Some(TakenCredentials { has_passwords, tokens, ..TakenCredentials::default() }.into())
}
