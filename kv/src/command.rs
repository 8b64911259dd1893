//! Replicated commands and their results.
//!
//! Commands are stored on disk and sent between nodes in a positional encoding: add new variants and fields at the end.

use std::sync::Arc;

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer, Serialize};

use crate::access::Token;
use crate::attribution::Note;
use crate::author::Author;
use crate::bad_input::BadInput;
use crate::conditional_write::{check_pairs, decode_pairs, pairs_bytes, ConditionalWrite, Write};
use crate::decode;
use crate::error::Refusal;
use crate::follow::{FollowCommand, FollowOutcome, FollowStep};
use crate::key::{Key, Revision, Value};
use crate::lease::{LeaseChoice, LeaseId, LeaseStamp, LeaseUpdate};
use crate::limits::{BUMP_REVISION_MAX, LEASE_UPDATES_MAX, TXN_LIST_MAX, VALUE_BYTES_MAX_DEFAULT};
use crate::member::{decode_address, decode_instance, decode_node_name, MemberAddr, NodeId};
use crate::quota::OverQuota;
use crate::settings::SettingsChange;
use crate::tokens::TokenOutcome;
use crate::transaction::{Operation, Txn, TxnOutcome};
use crate::users::{UserChange, UserOutcome};

/// A change to the replicated state. It is cheap to clone, since keys and values share their bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets keys in one atomic write. Of several pairs with the same key, the last one counts.
    Set {
        #[serde(deserialize_with = "decode_pairs")]
        pairs: Vec<(Key, Value)>,
    },
    /// Deletes a key. It also succeeds if the key is absent.
    Delete { key: Key },
    /// Assigns a node id. Ids are never reused. Registering the same `instance` again returns the same id.
    RegisterNode {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
        /// A random id of the data directory. It is `None` in a manual request.
        #[serde(deserialize_with = "decode_instance")]
        instance: Option<String>,
        addr: MemberAddr,
    },
    /// A write with conditions or an idempotency key.
    ConditionalWrite(Box<ConditionalWrite>),
    /// Skips revisions. A cluster that was forced from one survivor begins with this, because its lost peers may have used them.
    AdvanceRevision {
        #[serde(deserialize_with = "decode_bump")]
        by: u64,
    },
    /// Raises the cluster version: see [`version`](crate::version). Only the leader proposes it.
    RaiseVersion { to: u32 },
    /// Creates a token.
    CreateToken {
        token: Box<Token>,
        /// The Unix time by the clock of the node that proposes the command. It decides which other tokens have expired.
        now_ms: u64,
    },
    RevokeToken {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
    },
    /// The leader wraps the first command of each batch in this, so that every revision has a time.
    Timed {
        unix_ms: u64,
        #[serde(deserialize_with = "decode::nested")]
        command: Arc<Command>,
    },
    /// Discards the history before `revision`, which must be above that of the last compaction.
    Compact { revision: Revision },
    /// Records where a node serves etcd clients. The address is empty if it does not.
    SetEtcdAddress {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
        #[serde(deserialize_with = "decode_address")]
        address: String,
    },
    /// Deletes a lease with its keys, or the next batch of those keys.
    RevokeLease { id: LeaseId },
    /// Applies the leader's decisions about leases. It has no effect outside the term in which the leader made them. It skips further
    /// expiries once it has deleted one batch of keys.
    UpdateLeases {
        term: u64,
        #[serde(deserialize_with = "decode::list::<LEASE_UPDATES_MAX, _, _>")]
        updates: Vec<(LeaseStamp, LeaseUpdate)>,
    },
    /// Records the leader's clock without a write.
    NoteTime { unix_ms: u64 },
    /// Changes the users or roles.
    ChangeUsers(Box<UserChange>),
    /// Like `Compact`, but decided by the leader.
    ExpireHistory { revision: Revision },
    /// Runs a step of a standby.
    Follow(Box<FollowCommand>),
    /// Changes the cluster's settings.
    ChangeSettings(Box<SettingsChange>),
    /// Adds the author to the command of a client.
    Authored {
        author: Author,
        #[serde(deserialize_with = "decode::nested")]
        command: Box<Command>,
    },
    /// Adds a note to a write of keys, which may be `Authored`.
    Noted {
        note: Note,
        #[serde(deserialize_with = "decode::nested")]
        command: Box<Command>,
    },
    /// Creates a token under the name of an existing one: see [`Tokens::replace`](crate::Tokens::replace).
    ReplaceToken { token: Box<Token>, now_ms: u64, overlap_ms: u64 },
}

impl Command {
    pub fn follow(epoch: u64, step: FollowStep) -> Self {
        Command::Follow(Box::new(FollowCommand { epoch, step }))
    }

    #[must_use]
    pub fn by(self, author: Option<Author>) -> Self {
        match author {
            Some(author) => Command::Authored { author, command: self.into() },
            None => self,
        }
    }

    /// Attaches the note if the command can write keys.
    #[must_use]
    pub fn with_note(self, note: Option<&Note>) -> Self {
        let Some(note) = note else { return self };
        match self.bare() {
            Command::Set { .. }
            | Command::Delete { .. }
            | Command::ConditionalWrite(_)
            | Command::RevokeLease { .. } => Command::Noted { note: note.clone(), command: self.into() },
            _ => self,
        }
    }

    /// Returns the command without its time, its note and its author.
    pub fn bare(&self) -> &Self {
        match self {
            Command::Timed { command, .. } => command.bare(),
            Command::Authored { command, .. } | Command::Noted { command, .. } => command.bare(),
            bare => bare,
        }
    }

    pub fn bare_mut(&mut self) -> &mut Self {
        match self {
            Command::Timed { command, .. } => Arc::make_mut(command).bare_mut(),
            Command::Authored { command, .. } | Command::Noted { command, .. } => command.bare_mut(),
            bare => bare,
        }
    }

    /// Returns whether a standby refuses the command with [`Refusal::Following`].
    pub fn is_refused_while_following(&self) -> bool {
        match self {
            Command::Set { .. }
            | Command::Delete { .. }
            | Command::ConditionalWrite(_)
            | Command::Compact { .. }
            | Command::RevokeLease { .. }
            | Command::UpdateLeases { .. } => true,
            Command::Timed { command, .. } => command.is_refused_while_following(),
            Command::Authored { command, .. } | Command::Noted { command, .. } => {
                command.is_refused_while_following()
            }
            Command::RegisterNode { .. }
            | Command::AdvanceRevision { .. }
            | Command::RaiseVersion { .. }
            | Command::CreateToken { .. }
            | Command::ReplaceToken { .. }
            | Command::RevokeToken { .. }
            | Command::SetEtcdAddress { .. }
            | Command::NoteTime { .. }
            | Command::ChangeUsers(_)
            | Command::ChangeSettings(_)
            | Command::ExpireHistory { .. }
            | Command::Follow(_) => false,
        }
    }

    /// Returns whether the command may set a value. Such commands are refused while disk space is short.
    pub fn grows(&self) -> bool {
        match self {
            Command::Set { .. } => true,
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::Set { .. }
                | Write::SetLeased { .. }
                | Write::GrantLease(_)
                | Write::GrantImplicitLease(_) => true,
                Write::Delete { .. } => false,
                Write::Txn(txn) => txn.operations().any(|operation| {
                    matches!(operation, Operation::Set { .. } | Operation::Increment { .. })
                }),
            },
            Command::Timed { command, .. } => command.grows(),
            Command::Authored { command, .. } | Command::Noted { command, .. } => command.grows(),
            Command::Follow(command) => command.step.grows(),
            Command::Delete { .. }
            | Command::RegisterNode { .. }
            | Command::AdvanceRevision { .. }
            | Command::RaiseVersion { .. }
            | Command::CreateToken { .. }
            | Command::ReplaceToken { .. }
            | Command::RevokeToken { .. }
            | Command::Compact { .. }
            | Command::SetEtcdAddress { .. }
            | Command::RevokeLease { .. }
            | Command::ExpireHistory { .. }
            | Command::NoteTime { .. }
            | Command::ChangeUsers(_)
            | Command::ChangeSettings(_)
            | Command::UpdateLeases { .. } => false,
        }
    }

    /// Counts the operations with which a client deletes a key or a range.
    pub fn delete_count(&self) -> usize {
        match self.bare() {
            Command::Delete { .. } => 1,
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::Delete { .. } => 1,
                Write::Txn(txn) => {
                    txn.operations().filter(|operation| matches!(operation, Operation::Delete { .. })).count()
                }
                Write::Set { .. }
                | Write::SetLeased { .. }
                | Write::GrantLease(_)
                | Write::GrantImplicitLease(_) => 0,
            },
            _ => 0,
        }
    }

    /// Returns whether the command may grant a lease that is not known yet.
    pub fn adds_lease(&self, is_known: impl Fn(LeaseId) -> bool) -> bool {
        match self {
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::GrantLease(terms)
                | Write::GrantImplicitLease(terms)
                | Write::SetLeased { lease: LeaseChoice::New(terms), .. } => !is_known(terms.id),
                _ => false,
            },
            Command::Authored { command, .. } | Command::Noted { command, .. } => {
                command.adds_lease(is_known)
            }
            _ => false,
        }
    }

    /// Returns whether any node may send the command to the leader. All others are proposed by the leader or appended by a recovery.
    pub fn is_client_write(&self) -> bool {
        match self {
            Command::Set { .. }
            | Command::Delete { .. }
            | Command::ConditionalWrite(_)
            | Command::CreateToken { .. }
            | Command::ReplaceToken { .. }
            | Command::RevokeToken { .. }
            | Command::Compact { .. }
            | Command::SetEtcdAddress { .. }
            | Command::ChangeUsers(_)
            | Command::ChangeSettings(_)
            | Command::Follow(_)
            | Command::RevokeLease { .. } => true,
            Command::Authored { command, .. } | Command::Noted { command, .. } => command.is_client_write(),
            Command::RegisterNode { .. }
            | Command::AdvanceRevision { .. }
            | Command::RaiseVersion { .. }
            | Command::Timed { .. }
            | Command::ExpireHistory { .. }
            | Command::NoteTime { .. }
            | Command::UpdateLeases { .. } => false,
        }
    }

    /// Returns the approximate size, for the limits of queues.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Command::Set { pairs } => pairs_bytes(pairs),
            Command::Delete { key } => key.as_bytes().len(),
            Command::RegisterNode { name, instance, addr } => {
                name.len() + instance.as_ref().map_or(0, String::len) + addr.raft.len() + addr.http.len()
            }
            Command::ConditionalWrite(conditional) => conditional.payload_bytes(),
            Command::AdvanceRevision { .. }
            | Command::Compact { .. }
            | Command::RevokeLease { .. }
            | Command::ExpireHistory { .. }
            | Command::NoteTime { .. } => size_of::<u64>(),
            Command::UpdateLeases { updates, .. } => size_of_val(&updates[..]),
            Command::RaiseVersion { .. } => size_of::<u32>(),
            Command::CreateToken { token, .. } | Command::ReplaceToken { token, .. } => token.payload_bytes(),
            Command::RevokeToken { name } => name.len(),
            Command::ChangeUsers(change) => change.payload_bytes(),
            Command::ChangeSettings(change) => change.payload_bytes(),
            Command::Follow(command) => command.step.payload_bytes(),
            Command::Timed { command, .. } => command.payload_bytes(),
            Command::Authored { command, .. } => size_of::<Command>() + command.payload_bytes(),
            Command::Noted { note, command } => {
                size_of::<Command>() + note.as_str().len() + command.payload_bytes()
            }
            Command::SetEtcdAddress { name, address } => name.len() + address.len(),
        }
    }
}

fn decode_bump<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        by @ ..=BUMP_REVISION_MAX => Ok(by),
        by => Err(D::Error::invalid_value(Unexpected::Unsigned(by), &"at most 2^53")),
    }
}

impl From<Write> for Command {
    fn from(write: Write) -> Self {
        match write {
            Write::Set { pairs } => Command::Set { pairs },
            Write::Delete { key } => Command::Delete { key },
            Write::Txn(_) | Write::GrantLease(_) | Write::GrantImplicitLease(_) | Write::SetLeased { .. } => {
                Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, Vec::new(), None)))
            }
        }
    }
}

/// Configurable limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub value_bytes_max: usize,
    /// See [`TXN_LIST_MAX`].
    pub txn_list_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { value_bytes_max: VALUE_BYTES_MAX_DEFAULT, txn_list_max: TXN_LIST_MAX }
    }
}

impl Limits {
    /// Checks number and size of the pairs. Keys are checked when they are created.
    ///
    /// # Errors
    /// [`BadInput::EmptyBatch`], [`BadInput::ValueTooLarge`], [`BadInput::TooManyPairs`],
    /// [`BadInput::BatchTooLarge`].
    pub fn check_pairs(&self, pairs: &[(Key, Value)]) -> Result<(), BadInput> {
        check_pairs(pairs, self.value_bytes_max)
    }

    /// Checks length and size of a transaction, and that it writes no key twice.
    ///
    /// # Errors
    /// [`BadInput::TooManyOperations`], [`BadInput::ValueTooLarge`], [`BadInput::BatchTooLarge`], [`BadInput::DuplicateKey`].
    pub fn check_txn(&self, txn: &Txn) -> Result<(), BadInput> {
        txn.check(self.value_bytes_max, self.txn_list_max)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The revision of the state after this command. Entries without data, such as membership changes, do not change it.
    pub revision: Revision,
    pub result: ApplyResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApplyResult {
    /// The entry has nothing to report. Examples are the first entry of a leader, a membership change, and a compaction.
    None,
    Set,
    Deleted {
        existed: bool,
    },
    NodeRegistered {
        id: NodeId,
    },
    /// Nothing was changed.
    ConditionFailed {
        /// The revision of the first key that violates the condition, or `None` if that key is absent.
        current: Option<Revision>,
    },
    /// The key belongs to another request. Nothing was changed.
    IdempotencyKeyReused,
    Token(TokenOutcome),
    Txn(TxnOutcome),
    Refused(Refusal),
    /// The lease was granted, or keys were attached to it.
    Leased {
        id: LeaseId,
    },
    Revoked {
        /// This is `false` if the lease has more keys.
        is_complete: bool,
    },
    Users(UserOutcome),
    Follow(FollowOutcome),
    /// Nothing was changed.
    OverQuota(Box<OverQuota>),
    /// An earlier request has used the idempotency key, and its response has been discarded. Nothing was changed this time.
    ResponseDiscarded,
}

#[cfg(test)]
#[path = "command_tests.rs"]
mod tests;
