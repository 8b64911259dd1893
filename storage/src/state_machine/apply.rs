//! Computes the changes and the responses of a batch of entries before anything is written.
//!
//! Invariant: the evaluation depends only on the state and the entries, so every node computes the same responses.

use std::sync::Arc;

use vaultdb_kv::follow::FollowCommand;
use vaultdb_kv::lease_access::{writes_all, LeaseAccess, LeaseRules, LeaseUse};
use vaultdb_kv::settings::{ArchiveState, SettingsChange};
use vaultdb_kv::{
    failpoint, version, Applied, ApplyResult, Author, AuthorName, Command, Condition, ConditionalWrite, Key,
    LeaseState, Need, Principal, Refusal, Revision, Tokens, Value, Write,
};

use super::follow_writes::FollowWrites;
use super::key_writes::KeyWrites;
use super::lease_writes::LeaseWrites;
use super::quota_use::QuotaUse;
use super::{large_txn, registration};
use crate::error::{ReadFailure, StorageError};
use crate::state::changes::{Changes, Metadata};
use crate::state::checkpoints::Checkpoints;
use crate::state::idempotency::{IdempotencyChanges, IdempotencyLimits};
use crate::state::leases::LeaseKeyRange;
use crate::state::state_hash::{Checkpoint, StateHash};
use crate::state::timeline::Origin;
use crate::types::{LogId, Op};

/// A batch ends once its events have this size. The events count, because a small command can copy or delete far more than it contains.
const EVENT_BYTES_MAX: u64 = 8 << 20;

/// Evaluates entries until the batch is full, and returns their changes and one response for each. The first entry always fits.
pub(super) fn evaluate<'b, 'e>(
    before: &'b Metadata,
    limits: &IdempotencyLimits,
    entries: &'e [(LogId, Op)],
    mut keys: KeyWrites<'b>,
) -> Result<(Changes<'e>, Vec<Applied>), ReadFailure> {
    keys.quotas = QuotaUse::new(before);
    let changes = Changes {
        last_node_id: before.last_node_id,
        idempotency: IdempotencyChanges::new(&before.idempotency),
        hash: before.hash,
        ..Changes::default()
    };
    let mut evaluation = Evaluation { before, limits, keys, changes, last_author: None };
    let mut term = before.terms.last_term();
    let mut responses = Vec::with_capacity(entries.len());
    let mut previous = before.applied.log_id;
    let bytes_max = evaluation.keys.written_bytes() + EVENT_BYTES_MAX;
    for (log_id, op) in entries {
        let may_be_large = || matches!(op, Op::Command(command) if large_txn::may_be_large(command));
        // The changes can hold only one set of bulk files, so an entry that has written files ends the batch.
        let is_full = evaluation.keys.written_bytes() >= bytes_max || evaluation.changes.bulk.is_some();
        // A transaction that may not fit into memory must come first in its batch.
        let needs_new_batch = !responses.is_empty() && may_be_large();
        if is_full || needs_new_batch {
            break;
        }

        let is_out_of_order =
            previous.is_some_and(|previous| log_id.index <= previous.index || log_id.term < previous.term);
        if is_out_of_order {
            return Err(
                StorageError::refused(format!("entry {log_id:?} does not follow {previous:?}")).into()
            );
        }
        previous = Some(*log_id);
        evaluation.changes.log_id = *log_id;
        // The first index of each term is stored, so that the node can later tell whether a given entry was committed.
        if term.is_none_or(|term| term < log_id.term) {
            term = Some(log_id.term);
            evaluation.changes.terms.push((log_id.term, log_id.index));
        }

        responses.push(evaluation.evaluate_entry(*log_id, op)?);
        let ends_batch = matches!(op, Op::Command(command) if large_txn::is_alone(command));
        if ends_batch {
            break;
        }
    }
    // The sizes of the quotas are dropped if the quotas may have changed, or after a command for a standby, which does not need them.
    // They are measured again when they are needed.
    if evaluation.changes.settings.is_none() && evaluation.changes.follow.is_none() {
        evaluation.changes.quota_sizes = evaluation.keys.quotas.sizes();
    }
    Ok((evaluation.keys.finish(evaluation.changes), responses))
}

/// Turns a refusal into the result of its entry, so that it does not fail the whole batch.
fn or_refused(result: Result<ApplyResult, ReadFailure>) -> Result<ApplyResult, ReadFailure> {
    match result {
        Err(ReadFailure::Refused(refusal)) => Ok(ApplyResult::Refused(refusal)),
        other => other,
    }
}

/// A batch that is being evaluated. Each entry sees the state before the batch, with the changes of the earlier entries on top.
struct Evaluation<'b, 'e> {
    before: &'b Metadata,
    limits: &'b IdempotencyLimits,
    keys: KeyWrites<'b>,
    /// The changes to everything but the keys and the leases.
    changes: Changes<'e>,
    /// The last author and its name. Consecutive entries mostly have the same author, and then share one copy of the name.
    last_author: Option<(&'e Author, Option<AuthorName>)>,
}

impl<'b, 'e> Evaluation<'b, 'e> {
    /// Applies one entry, and adds it and its events to the state hash.
    fn evaluate_entry(&mut self, log_id: LogId, op: &'e Op) -> Result<Applied, ReadFailure> {
        let first_event = self.keys.events.len();
        self.keys.copied_bytes = 0;
        self.keys.author = None;
        self.keys.note = None;
        let response = self.apply(op)?;

        // The replicas compare this hash to notice that their states differ.
        let keys = &mut self.keys;
        let Changes { idempotency, hash, checkpoints, bulk, .. } = &mut self.changes;
        hash.add_entry(log_id, op, &response, keys.revision, idempotency.clock.elapsed_ms);
        for event in &keys.events[first_event..] {
            hash.add_event(event, keys.overlay.values.of(&event.record), &response.result);
        }

        // Events that do not fit into memory go to files, which the engine takes over when the batch is written.
        if !keys.postponed.is_empty() {
            let add_to_hash = |event: &_, value: &_| hash.add_event(event, value, &response.result);
            *bulk = Some(large_txn::write_postponed(keys, add_to_hash)?);
        } else if !keys.incomplete.is_empty() {
            *bulk = Some(keys.write_events()?);
        }

        // One transaction may take the last key from a lease and attach another, so leases end only after all writes of the entry.
        keys.leases.end_abandoned();
        if Checkpoints::is_due(log_id.index) {
            checkpoints.push(Checkpoint { index: log_id.index, version: keys.version, hash: *hash });
        }
        Ok(response)
    }

    /// Makes the changes of one entry, and returns its response.
    fn apply(&mut self, op: &'e Op) -> Result<Applied, ReadFailure> {
        match op {
            Op::Blank => {}
            Op::Membership(membership) => {
                self.changes.membership = Some((self.changes.log_id, membership.clone()))
            }
            Op::Command(command) if self.is_following() && command.is_refused_while_following() => {
                // The clock advances despite the refusal, because the later commands of the leader's batch rely on this time.
                if let Command::Timed { unix_ms, .. } = **command {
                    self.advance_time(unix_ms);
                }
                return Ok(self.response(ApplyResult::Refused(Refusal::Following)));
            }
            Op::Command(command) => return self.apply_command(command),
        }
        Ok(self.response(ApplyResult::None))
    }

    fn apply_command(&mut self, command: &'e Command) -> Result<Applied, ReadFailure> {
        let result = match command {
            Command::Set { pairs } => self.keys.set(pairs, None).map(|()| ApplyResult::Set)?,
            Command::Delete { key } => ApplyResult::Deleted { existed: self.keys.delete(key)? },
            Command::RegisterNode { name, instance, addr } => ApplyResult::NodeRegistered {
                id: registration::register(self.before, &mut self.changes, name, instance, addr),
            },
            Command::AdvanceRevision { by } => {
                // The new revision is not one of the source's, so a standby must stop following.
                self.follow_writes().stop();
                self.keys.skip_revisions(*by);
                self.begin_timeline();
                ApplyResult::None
            }
            Command::RaiseVersion { to } => self.raise_version(*to).map(|()| ApplyResult::None)?,
            Command::ConditionalWrite(conditional) => return self.write_once(conditional),
            Command::CreateToken { token, now_ms } => {
                ApplyResult::Token(self.tokens().create(token, *now_ms))
            }
            Command::ReplaceToken { token, now_ms, overlap_ms } => {
                ApplyResult::Token(self.tokens().replace(token, *now_ms, *overlap_ms))
            }
            Command::RevokeToken { name } => ApplyResult::Token(self.tokens().revoke(name)),
            Command::ChangeUsers(change) => ApplyResult::Users(self.tokens().change_users(change)),
            Command::Timed { unix_ms, command } => {
                self.advance_time(*unix_ms);
                return self.apply_command(command);
            }
            Command::Authored { author, command } => {
                let tokens = self.changes.tokens.as_ref().unwrap_or(&self.before.tokens);
                if !is_allowed(author, command, tokens, &self.keys)? {
                    return Ok(self.response(ApplyResult::Refused(Refusal::Denied)));
                }
                // The cached name is kept only while the author stays the same.
                self.last_author.take_if(|(last, _)| *last != author);
                let (_, name) = self.last_author.get_or_insert_with(|| (author, author.name(tokens)));
                self.keys.author.clone_from(name);
                return self.apply_command(command);
            }
            Command::Noted { note, command } => {
                self.keys.note = Some(note.clone());
                return self.apply_command(command);
            }
            Command::NoteTime { unix_ms } => {
                self.advance_time(*unix_ms);
                ApplyResult::None
            }
            Command::Compact { revision } => {
                self.note_client_compaction();
                self.compact(*revision)
            }
            Command::ExpireHistory { revision } => self.compact(*revision),
            Command::Follow(command) => self.follow(command)?,
            Command::RevokeLease { id } => or_refused(self.leases().revoke(*id))?,
            // Only the leader that has measured the time of the leases may update them.
            Command::UpdateLeases { term, .. } if *term != self.changes.log_id.term => ApplyResult::None,
            Command::UpdateLeases { updates, .. } => {
                self.leases().update(updates).map(|()| ApplyResult::None)?
            }
            Command::SetEtcdAddress { name, address } => self.set_etcd_address(name, address),
            Command::ChangeSettings(change) => self.change_settings(change),
        };
        Ok(self.response(result))
    }

    fn change_settings(&mut self, change: &SettingsChange) -> ApplyResult {
        let settings = self.changes.settings.get_or_insert_with(|| self.before.settings.clone());
        let exceeds_quota_count = match change {
            SettingsChange::SetQuota { prefix, quota: Some(_), .. } => !settings.quotas.has_room_for(prefix),
            _ => false,
        };
        if exceeds_quota_count {
            return ApplyResult::Refused(Refusal::TooManyQuotas);
        }
        Arc::make_mut(settings).apply(change);
        ApplyResult::None
    }

    fn set_etcd_address(&mut self, name: &str, address: &str) -> ApplyResult {
        let addresses = self.changes.etcd_addresses.get_or_insert_with(|| self.before.etcd_addresses.clone());
        match address.is_empty() {
            true => Arc::make_mut(addresses).remove(name),
            false => Arc::make_mut(addresses).insert(name.to_owned(), address.to_owned()),
        };
        ApplyResult::None
    }

    fn is_following(&self) -> bool {
        self.changes.follow.as_ref().unwrap_or(&self.before.follow).following.is_some()
    }

    fn follow(&mut self, command: &FollowCommand) -> Result<ApplyResult, ReadFailure> {
        let compacted = |keys: &KeyWrites<'_>| keys.history.map(|history| history.compacted);
        let old = compacted(&self.keys);
        let outcome = self.follow_writes().apply(command)?;
        // A copy or a forced promotion skips revisions, so the history begins anew.
        if compacted(&self.keys) != old {
            self.begin_timeline();
        }
        Ok(ApplyResult::Follow(outcome))
    }

    fn follow_writes(&mut self) -> FollowWrites<'_, 'b, 'e> {
        FollowWrites { keys: &mut self.keys, changes: &mut self.changes, before: self.before }
    }

    fn raise_version(&mut self, to: u32) -> Result<(), ReadFailure> {
        let from = self.keys.version;
        // An earlier leader may already have proposed this version or a later one.
        if to > from {
            self.changes.version = Some(to);
            self.keys.version = to;
        }
        if from < version::ARCHIVE_STATE && to >= version::ARCHIVE_STATE {
            // What the cluster has assumed so far becomes its record.
            let settings = self.changes.settings.get_or_insert_with(|| self.before.settings.clone());
            if settings.has_begun_archive(from) {
                Arc::make_mut(settings).archive_state = ArchiveState::Begun;
            }
        }
        if from == version::UNSET && to >= version::HASH_RESTART {
            self.changes.hash = StateHash::default();
        }
        if to >= version::HISTORY && self.keys.history.is_none() {
            self.keys.begin_history()?;
        }
        Ok(())
    }

    /// Advances the time of the history to a reading of the leader's clock.
    fn advance_time(&mut self, reading_ms: u64) {
        let Some(history) = &mut self.keys.history else { return };
        // No event tells the time of the revision at which the history of an upgraded store begins.
        let lacks_origin = history.time_ms == 0 && history.compacted > 0;
        if self.keys.version < version::CLOCK_JUMPS {
            history.time_ms = history.time_ms.max(reading_ms);
        } else {
            let timeline = self.changes.timeline.as_ref().unwrap_or(&self.before.timeline);
            let (time_ms, changed) = timeline.advance(history.time_ms, reading_ms, self.keys.revision);
            history.time_ms = time_ms;
            if let Some(changed) = changed {
                self.changes.timeline = Some(changed.into());
            }
        }
        if lacks_origin {
            self.begin_timeline();
        }
    }

    fn compact(&mut self, revision: Revision) -> ApplyResult {
        self.keys.compact(revision).map_or_else(ApplyResult::Refused, |()| ApplyResult::None)
    }

    fn note_client_compaction(&mut self) {
        if let Some(history) = self.keys.history.filter(|_| self.keys.version >= version::HISTORY_EXPIRY) {
            let timeline = self.changes.timeline.as_ref().unwrap_or(&self.before.timeline);
            self.changes.timeline = Some(timeline.with_compaction(history.time_ms).into());
        }
    }

    /// Records the current revision and time as the origin of the timeline. Only reads depend on it, so it needs no cluster version.
    fn begin_timeline(&mut self) {
        let Some(history) = self.keys.history.filter(|history| history.time_ms > 0) else { return };
        let timeline = self.changes.timeline.as_ref().unwrap_or(&self.before.timeline);
        let origin = Origin { revision: self.keys.revision, time_ms: history.time_ms };
        self.changes.timeline = Some(timeline.beginning_at(origin).into());
    }

    /// Returns the tokens for a change. The batch copies them at most once.
    fn tokens(&mut self) -> &mut Tokens {
        // The change may alter the name of the cached author.
        self.last_author = None;
        Arc::make_mut(self.changes.tokens.get_or_insert_with(|| self.before.tokens.clone()))
    }

    fn leases(&mut self) -> LeaseWrites<'_, 'b> {
        LeaseWrites { keys: &mut self.keys, log_index: self.changes.log_id.index }
    }

    fn response(&self, result: ApplyResult) -> Applied {
        Applied { revision: self.keys.revision, result }
    }

    /// Applies a write at most once per idempotency key. A repeated request gets the response to the first one.
    fn write_once(&mut self, conditional: &'e ConditionalWrite) -> Result<Applied, ReadFailure> {
        let Some(attempt) = &conditional.attempt else { return self.write_if(conditional) };
        let LogId { term, index } = self.changes.log_id;
        let before = &self.before.idempotency;
        self.changes.idempotency.tick(before, self.limits, term, attempt.leader_ms);
        let remembers = !failpoint::is_on("attempt-forgotten");
        let is_repeated = match self.changes.idempotency.find(before, attempt).filter(|_| remembers) {
            Some(record) if record.answer.result == ApplyResult::ResponseDiscarded => true,
            Some(record) if record.fingerprint == attempt.fingerprint => return Ok(record.answer.clone()),
            Some(_) => return Ok(self.response(ApplyResult::IdempotencyKeyReused)),
            None => remembers && self.changes.idempotency.has_discarded(before, attempt),
        };
        let response = match is_repeated {
            true => self.response(ApplyResult::ResponseDiscarded),
            false => self.write_if(conditional)?,
        };
        // An unknown outcome is recorded, too. A client may retry until it gets another one, and each retry must renew the key.
        self.changes.idempotency.add(index, attempt, &response);
        self.changes.idempotency.trim(before, self.limits, index, self.keys.version);
        Ok(response)
    }

    /// Applies a write if its conditions hold and the quotas allow it. A transaction has its own comparisons and checks.
    fn write_if(&mut self, conditional: &'e ConditionalWrite) -> Result<Applied, ReadFailure> {
        let conditions: &[Condition] = match failpoint::is_on("condition-ignored") {
            true => &[],
            false => &conditional.conditions,
        };
        let failed = match &conditional.write {
            Write::Set { pairs } | Write::SetLeased { pairs, .. } => {
                match self.failed_condition(conditions, pairs.iter().map(|(key, _)| key))? {
                    None => self.keys.quotas.check_pairs(&self.keys.overlay, pairs)?,
                    failed => failed,
                }
            }
            Write::Delete { key } => self.failed_condition(conditions, std::iter::once(key))?,
            Write::Txn(_) | Write::GrantLease(_) | Write::GrantImplicitLease(_) => None,
        };
        let result = match (failed, &conditional.write) {
            (Some(result), _) => result,
            (None, Write::Set { pairs }) => self.keys.set(pairs, None).map(|()| ApplyResult::Set)?,
            (None, Write::Delete { key }) => ApplyResult::Deleted { existed: self.keys.delete(key)? },
            (None, Write::Txn(txn)) => or_refused(self.keys.transact(txn))?,
            (None, Write::GrantLease(terms)) => or_refused(self.leases().grant(terms, LeaseState::Explicit))?,
            (None, Write::GrantImplicitLease(terms)) => {
                or_refused(self.leases().grant(terms, LeaseState::Implicit))?
            }
            (None, Write::SetLeased { pairs, lease }) => or_refused(self.leases().set(pairs, lease))?,
        };
        Ok(self.response(result))
    }

    /// Returns the failure of the first key that does not meet the conditions at this point of the batch, or `None` if all keys do.
    fn failed_condition<'k>(
        &self,
        conditions: &[Condition],
        keys: impl Iterator<Item = &'k Key>,
    ) -> Result<Option<ApplyResult>, ReadFailure> {
        if conditions.is_empty() {
            return Ok(None);
        }
        for key in keys {
            let current = self.keys.revision_of(key)?;
            if !conditions.iter().all(|condition| condition.holds(current)) {
                return Ok(Some(ApplyResult::ConditionFailed { current }));
            }
        }
        Ok(None)
    }
}

/// Decides whether the author of a command may run it, at its point of the batch (ADR 51).
fn is_allowed(
    author: &Author,
    command: &Command,
    tokens: &Tokens,
    keys: &KeyWrites<'_>,
) -> Result<bool, ReadFailure> {
    if !author.is_checked() {
        return Ok(true);
    }
    let Some(principal) = confirm_author(author, tokens, command) else { return Ok(false) };
    let rules = LeaseRules { tokens, mode: author.mode() };
    let (wanted, ids) = LeaseUse::of(command);
    // A lease that does not exist is skipped, because the command itself reports it. A lease that is ending loses its keys anyway.
    for lease in ids.into_iter().filter_map(|id| keys.leases.get(id)).filter(|lease| !lease.is_ending()) {
        let stored = keys.overlay.stored;
        let read = |range: LeaseKeyRange<'_>| stored.engine()?.lease_keys(range, stored.may_wait);
        let first_after = |after: Option<&Key>| {
            keys.leases.keys(lease.terms.id, after, 1, read).map(|mut first| first.pop())
        };
        match rules.access(&principal, &lease.terms, wanted) {
            LeaseAccess::Granted => {}
            LeaseAccess::ByKeys if writes_all(&principal, first_after)? => {}
            LeaseAccess::ByKeys | LeaseAccess::Denied => return Ok(false),
        }
    }
    Ok(true)
}

/// Returns the author as it is now, unless it has lost a right that the command needs. Leases are not considered.
fn confirm_author(author: &Author, tokens: &Tokens, command: &Command) -> Option<Principal> {
    let users = tokens.users();
    match author {
        _ if author.mode().is_etcd() && !users.is_auth_enabled() => Some(Principal::Anyone),
        Author::Anyone(_) | Author::Admitted(_) => None,
        // The grants of a token never change.
        Author::Token(hash) => tokens.find(hash).cloned().map(Principal::Token),
        Author::User { name, checked_at, .. } => {
            let account = users.account(name)?;
            let has_lost_nothing = account.has_lost_nothing_since(*checked_at);
            Some(Principal::User(account.into())).filter(|user| has_lost_nothing || may_run(user, command))
        }
    }
}

fn may_run(user: &Principal, command: &Command) -> bool {
    // The outcome of a condition reveals the revision of its key, so a conditional write also needs the right to read.
    let reads = matches!(command, Command::ConditionalWrite(write) if !write.conditions.is_empty());
    let may_write =
        |key: &Key| user.allows(&Need::WriteKey(key)) && (!reads || user.allows(&Need::ReadKey(key)));
    let may_set = |pairs: &[(Key, Value)]| pairs.iter().all(|(key, _)| may_write(key));
    match command {
        Command::Set { pairs } => may_set(pairs),
        Command::Delete { key } => may_write(key),
        Command::ConditionalWrite(conditional) => match &conditional.write {
            Write::Set { pairs } | Write::SetLeased { pairs, .. } => may_set(pairs),
            Write::Delete { key } => may_write(key),
            Write::Txn(txn) => txn.needs().all(|need| user.allows(&need)),
            Write::GrantLease(_) | Write::GrantImplicitLease(_) => user.allows(&Need::NewLease),
        },
        Command::RevokeLease { .. } => true,
        _ => user.allows(&Need::Admin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{StateMachine, StoreOptions};

    #[test]
    fn entries_out_of_order_are_refused() {
        let at = |term, index| (LogId { term, index }, Op::Blank);
        let store = StateMachine::in_memory(StoreOptions::default());
        store.apply(&[at(2, 5)]).expect("the first");
        for bad in [vec![at(2, 5)], vec![at(2, 4)], vec![at(1, 6)], vec![at(2, 6), at(2, 6)]] {
            let result = store.apply(&bad);
            assert!(matches!(result, Err(StorageError::Refused { .. })), "{bad:?}");
        }
        let good = [at(2, 6), at(3, 7)];
        assert!(store.apply(&good).is_ok());
    }
}
