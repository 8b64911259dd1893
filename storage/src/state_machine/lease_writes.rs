//! Applies the commands for leases. A refusal changes nothing, and no command reads a clock.

use vaultdb_kv::limits::{BATCH_BYTES_MAX, LEASE_PART_KEYS_MAX};
use vaultdb_kv::{
    version, ApplyResult, AuthorName, Key, Lease, LeaseChoice, LeaseId, LeaseStamp, LeaseState, LeaseTerms,
    LeaseUpdate, Refusal, Value,
};

use super::key_writes::KeyWrites;
use crate::engine::key_layout::copy_key;
use crate::error::ReadFailure;
use crate::state::leases::LeaseKeyRange;

/// Applies the lease command of one log entry.
pub(super) struct LeaseWrites<'k, 's> {
    pub(super) keys: &'k mut KeyWrites<'s>,
    pub(super) log_index: u64,
}

impl LeaseWrites<'_, '_> {
    /// Creates a lease. The revision does not advance.
    pub(super) fn grant(
        &mut self,
        terms: &LeaseTerms,
        state: LeaseState,
    ) -> Result<ApplyResult, ReadFailure> {
        let time_ms = self.keys.history.ok_or(Refusal::NoHistory)?.time_ms;
        self.keys.leases.grant(Lease { state, ..Lease::new(terms.clone(), time_ms, self.log_index) })?;
        Ok(ApplyResult::Leased { id: terms.id })
    }

    pub(super) fn set(
        &mut self,
        pairs: &[(Key, Value)],
        lease: &LeaseChoice,
    ) -> Result<ApplyResult, ReadFailure> {
        pairs.iter().try_for_each(|(key, _)| self.keys.check_room_to_attach(key))?;
        let id = lease.id();
        if let LeaseChoice::New(terms) = lease {
            let is_implicit = self.keys.version >= version::IMPLICIT_LEASES;
            self.grant(terms, if is_implicit { LeaseState::Implicit } else { LeaseState::Explicit })?;
        } else if !self.keys.leases.takes_keys(id) {
            return Err(Refusal::LeaseNotFound.into());
        }
        self.keys.set(pairs, Some(id)).map(|()| ApplyResult::Leased { id })
    }

    /// Deletes one batch of the lease's keys, and removes the lease if no key is left. The revision advances if the lease had keys.
    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<ApplyResult, ReadFailure> {
        let lease = self.keys.leases.get(id).ok_or(Refusal::LeaseNotFound)?.clone();
        let stored = self.keys.overlay.stored;
        let budget = WorkBudget::begin(self.keys);
        let read = |range: LeaseKeyRange<'_>| stored.engine()?.lease_keys(range, stored.may_wait);
        // The additional key shows whether any are left after this batch.
        let keys = self.keys.leases.keys(id, None, LEASE_PART_KEYS_MAX + 1, read)?;
        self.keys.revision += u64::from(!keys.is_empty());
        for (index, key) in keys.iter().enumerate() {
            self.keys.write(key, None, None)?;
            let has_more_keys = index + 1 < keys.len();
            if has_more_keys && budget.is_used_up(self.keys) {
                // The key is copied, because it may be a slice that keeps a much larger buffer alive.
                let last = copy_key(key.as_bytes())?;
                self.keys.leases.end_partly(Lease { log_index: self.log_index, ..lease }, last);
                return Ok(ApplyResult::Revoked { is_complete: false });
            }
        }
        self.keys.leases.remove(id);
        Ok(ApplyResult::Revoked { is_complete: true })
    }

    pub(super) fn update(&mut self, updates: &[(LeaseStamp, LeaseUpdate)]) -> Result<(), ReadFailure> {
        let budget = WorkBudget::begin(self.keys);
        for (stamp, update) in updates {
            // An update is skipped if its lease has changed since the leader proposed it.
            let Some(lease) = self.keys.leases.get(stamp.id).filter(|lease| lease.stamp() == *stamp) else {
                continue;
            };
            match *update {
                // The lease stays due, so the leader proposes its expiry again.
                LeaseUpdate::Expire if budget.is_used_up(self.keys) => {}
                LeaseUpdate::Expire => {
                    self.keys.author =
                        (self.keys.version >= version::AUTHORS).then(|| AuthorName::of_lease(lease));
                    self.revoke(stamp.id)?;
                }
                LeaseUpdate::SaveRemaining(saved_remaining) => {
                    let was_renewed = saved_remaining.is_none();
                    let state =
                        if was_renewed && lease.is_implicit() { LeaseState::Explicit } else { lease.state };
                    self.keys.leases.replace(Lease { saved_remaining, state, ..lease.clone() })
                }
            }
        }
        Ok(())
    }
}

/// Limits the deletes of one entry, because later entries wait for them.
struct WorkBudget {
    first_event: usize,
    first_byte: u64,
}

impl WorkBudget {
    fn begin(keys: &KeyWrites<'_>) -> Self {
        Self { first_event: keys.events.len(), first_byte: keys.written_bytes() }
    }

    fn is_used_up(&self, keys: &KeyWrites<'_>) -> bool {
        let next = Self::begin(keys);
        next.first_event - self.first_event >= LEASE_PART_KEYS_MAX
            || next.first_byte - self.first_byte >= BATCH_BYTES_MAX as u64
    }
}
