//! Who may use a lease.
//!
//! Its owner may. The lease of a user, or of a followed cluster, also belongs to every client that may write all its keys. Nobody else
//! may attach a key to it, because that would take it away from those clients. In etcd's place only the keys count, as in etcd.

use std::collections::BTreeSet;

use crate::access::{Need, Principal};
use crate::command::Command;
use crate::conditional_write::Write;
use crate::key::Key;
use crate::key_set::KeyBounds;
use crate::lease::{LeaseChoice, LeaseId, LeaseTerms};
use crate::limits::KEY_BYTES_MAX;
use crate::member::NodeMode;
use crate::tokens::Tokens;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseUse {
    Attach,
    /// Renewing or revoking it.
    Control,
}

impl LeaseUse {
    /// Returns what a command does with existing leases, and their ids.
    pub fn of(command: &Command) -> (Self, BTreeSet<LeaseId>) {
        let attached = match command {
            Command::RevokeLease { id } => return (Self::Control, [*id].into()),
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::SetLeased { lease: LeaseChoice::Existing(id), .. } => [*id].into(),
                Write::Txn(txn) => txn.attached_leases().collect(),
                _ => BTreeSet::new(),
            },
            _ => BTreeSet::new(),
        };
        (Self::Attach, attached)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseAccess {
    Granted,
    Denied,
    /// [`writes_all`] decides.
    ByKeys,
}

#[derive(Debug, Clone, Copy)]
pub struct LeaseRules<'t> {
    pub tokens: &'t Tokens,
    pub mode: NodeMode,
}

impl LeaseRules<'_> {
    /// Whether the keys of the lease say who may use it.
    pub fn is_shared(self, terms: &LeaseTerms) -> bool {
        let is_user = |owner| owner == LeaseTerms::SOURCE_OWNER || self.tokens.is_user(owner);
        self.mode.is_etcd() || terms.owner.as_deref().is_some_and(is_user)
    }

    pub fn access(self, principal: &Principal, terms: &LeaseTerms, wanted: LeaseUse) -> LeaseAccess {
        let owner = terms.owner.as_deref().filter(|_| !self.mode.is_etcd());
        match (self.is_shared(terms), wanted) {
            _ if principal.allows(&Need::LeaseOf(owner)) => LeaseAccess::Granted,
            (false, LeaseUse::Attach) => LeaseAccess::Granted,
            (true, _) if principal.allows(&Need::WriteRange(&KeyBounds::default())) => LeaseAccess::Granted,
            (true, _) if principal.allows(&Need::NewLease) => LeaseAccess::ByKeys,
            _ => LeaseAccess::Denied,
        }
    }
}

/// Whether the principal may write all keys of a lease. `first_after` returns the first of them above a key. It is called at most once
/// for each permission and once more, however many keys there are.
///
/// # Errors
/// Those of `first_after`.
pub fn writes_all<E>(
    principal: &Principal,
    mut first_after: impl FnMut(Option<&Key>) -> Result<Option<Key>, E>,
) -> Result<bool, E> {
    let mut checked = None;
    while let Some(key) = first_after(checked.as_ref())? {
        let Some(writable) = principal.writable_around(&key) else { return Ok(false) };
        let Some(end) = writable.upper else { break };
        checked = Some(last_key_below(end).unwrap_or(key));
    }
    Ok(true)
}

fn last_key_below(mut end: Vec<u8>) -> Option<Key> {
    if let Some(lower) = end.pop()?.checked_sub(1) {
        end.push(lower);
        end.resize(KEY_BYTES_MAX, u8::MAX);
    }
    end.truncate(KEY_BYTES_MAX);
    Key::new(end).ok()
}
