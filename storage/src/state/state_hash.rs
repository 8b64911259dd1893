//! A rolling hash over the effects of all applied entries, by which replicas find out that they differ.
//!
//! The hash is part of the replicated state. Each entry adds its log id, its content and its outcome, so two nodes at the same index have
//! the same hash however the entries were batched, unless one of them did something else. Data that is damaged later, on disk, is found by
//! checksums, not by this hash.
//!
//! Invariant: the hash depends on the meaning of an entry, not on its encoding. How it is computed belongs to the cluster
//! version: a change takes effect when the cluster version rises.

use serde::{Deserialize, Serialize};
use vaultdb_kv::{
    Applied, ApplyResult, Command, Grants, Key, LeaseChoice, LeaseTerms, LeaseUpdate, Refusal, Token, Ttl,
    Value, Write,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::record::{Event, Header};
use crate::types::{LogId, Op};

/// The hash of all entries since the cluster was created or restored from a backup, or since the
/// [`HASH_RESTART`](vaultdb_kv::version::HASH_RESTART).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct StateHash(pub u64);

/// The hash after the entry at `index`. Hashes of different cluster versions are not comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub index: u64,
    pub version: u32,
    pub hash: StateHash,
}

impl StateHash {
    /// Adds an entry. `revision` and `elapsed_ms`, the clock of [`idempotency`](super::idempotency), are those after the entry.
    pub(crate) fn add_entry(
        &mut self,
        log_id: LogId,
        op: &Op,
        response: &Applied,
        revision: u64,
        elapsed_ms: u64,
    ) {
        let (kind, count) = kind_and_count(op);
        let (result, detail) = result_and_detail(&response.result);
        self.add_numbers([
            log_id.index,
            log_id.term,
            revision,
            elapsed_ms,
            kind | count << 8,
            result,
            detail,
            response.revision,
        ]);
        match op {
            Op::Blank => {}
            Op::Membership(membership) => self.add(membership),
            Op::Command(command) => self.add_command(command),
        }
    }

    /// Adds an event of the entry that was added last. `result` is the result of that entry.
    pub(crate) fn add_event(&mut self, event: &Event, value: &[u8], result: &ApplyResult) {
        // A standby's events are already in the hash, as the content of this entry or of those that staged them.
        if matches!(result, ApplyResult::Follow(_)) {
            return;
        }
        let Header { created, version, lease, .. } = event.record.header;
        self.add_numbers([created, version, lease.map_or(0, |id| id.get().cast_unsigned())]);
        // The key and the value are added only if they follow from the state. Otherwise the entry contains them.
        if matches!(result, ApplyResult::Txn(_) | ApplyResult::Revoked { .. } | ApplyResult::None) {
            self.add(event.key.as_bytes());
            self.add(value);
        }
    }

    fn add_command(&mut self, command: &Command) {
        match command {
            Command::Set { pairs } => self.add_pairs(pairs),
            Command::Delete { key } => self.add(key.as_bytes()),
            Command::RegisterNode { name, instance, addr } => {
                for text in [name, instance.as_ref().unwrap_or(&String::new()), &addr.raft, &addr.http] {
                    self.add(text.as_bytes());
                }
            }
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::Set { pairs } => self.add_pairs(pairs),
                Write::Delete { key } => self.add(key.as_bytes()),
                // A transaction enters the hash only through its outcome and its events.
                Write::Txn(_) => {}
                Write::GrantLease(terms) | Write::GrantImplicitLease(terms) => self.add_terms(terms),
                Write::SetLeased { pairs, lease } => {
                    self.add_pairs(pairs);
                    if let LeaseChoice::New(terms) = lease {
                        self.add_terms(terms);
                    }
                }
            },
            Command::AdvanceRevision { by } => self.add(&by.to_le_bytes()),
            Command::RaiseVersion { to } => self.add(&to.to_le_bytes()),
            Command::CreateToken { token, now_ms } => {
                self.add(&now_ms.to_le_bytes());
                self.add_token(token);
            }
            Command::ReplaceToken { token, now_ms, overlap_ms } => {
                self.add_numbers([*now_ms, *overlap_ms]);
                self.add_token(token);
            }
            Command::RevokeToken { name } => self.add(name.as_bytes()),
            Command::ChangeUsers(change) => self.add(&encoded(change)),
            Command::Follow(command) => self.add(&encoded(command)),
            Command::ChangeSettings(change) => self.add(&encoded(change)),
            Command::Timed { unix_ms, command } => {
                self.add(&unix_ms.to_le_bytes());
                self.add_command(command);
            }
            // The author is left out, because the outcome already shows whether it had the rights.
            Command::Authored { command, .. } => self.add_command(command),
            Command::Noted { note, command } => {
                self.add(note.as_str().as_bytes());
                self.add_command(command);
            }
            Command::NoteTime { unix_ms } => self.add(&unix_ms.to_le_bytes()),
            Command::Compact { revision } | Command::ExpireHistory { revision } => {
                self.add(&revision.to_le_bytes())
            }
            Command::SetEtcdAddress { name, address } => {
                self.add(name.as_bytes());
                self.add(address.as_bytes());
            }
            Command::RevokeLease { id } => self.add(&id.get().to_le_bytes()),
            Command::UpdateLeases { term, updates } => {
                for (stamp, update) in updates {
                    let seconds = match update {
                        LeaseUpdate::Expire => u64::MAX,
                        LeaseUpdate::SaveRemaining(remaining) => remaining.map_or(0, Ttl::seconds),
                    };
                    self.add_numbers([*term, stamp.log_index, stamp.id.get().cast_unsigned(), seconds]);
                }
            }
        }
    }

    fn add_terms(&mut self, LeaseTerms { id, ttl, owner }: &LeaseTerms) {
        self.add_numbers([id.get().cast_unsigned(), ttl.seconds()]);
        self.add(owner.as_deref().unwrap_or_default().as_bytes());
    }

    fn add_numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        self.add(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn add_token(&mut self, token: &Token) {
        let Token { name, hash, grants, expires_ms } = token;
        let Grants { read, write, monitor, operator, admin, join } = grants;
        self.add(name.as_bytes());
        self.add(hash);
        self.add(&[*operator, *admin, *join, expires_ms.is_some()].map(u8::from));
        // A token without this grant must have the same hash in all releases.
        if *monitor {
            self.add(b"monitor");
        }
        self.add(&expires_ms.unwrap_or_default().to_le_bytes());
        for prefixes in [read, write] {
            self.add(&(prefixes.len() as u64).to_le_bytes());
            prefixes.iter().for_each(|prefix| self.add(prefix.as_bytes()));
        }
    }

    fn add_pairs(&mut self, pairs: &[(Key, Value)]) {
        for (key, value) in pairs {
            self.add(key.as_bytes());
            self.add(value);
        }
    }

    /// The current hash is the seed of the next one. XXH3 includes the length.
    fn add(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("all lengths are known")
}

/// Returns the kind of an entry, and the number of items that follow its header.
fn kind_and_count(op: &Op) -> (u64, u64) {
    let count = |pairs: &[(Key, Value)]| pairs.len() as u64;
    match op {
        Op::Blank => (0, 0),
        Op::Membership(_) => (1, 1),
        Op::Command(command) => match command.bare() {
            Command::Set { pairs } => (2, count(pairs)),
            Command::Delete { .. } => (3, 1),
            Command::RegisterNode { instance, .. } => (4, u64::from(instance.is_some())),
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::Set { pairs } => (5, count(pairs)),
                Write::Delete { .. } => (6, 1),
                Write::Txn(_) => (11, 0),
                Write::GrantLease(_) => (14, 1),
                Write::GrantImplicitLease(_) => (22, 1),
                Write::SetLeased { pairs, .. } => (15, count(pairs)),
            },
            Command::AdvanceRevision { .. } => (7, 1),
            Command::RaiseVersion { .. } => (8, 1),
            Command::CreateToken { .. } => (9, 1),
            Command::ReplaceToken { .. } => (9, 2),
            Command::RevokeToken { .. } => (10, 1),
            Command::Timed { .. } | Command::Authored { .. } | Command::Noted { .. } => {
                unreachable!("the command is bare")
            }
            Command::Compact { .. } => (12, 1),
            Command::ExpireHistory { .. } => (12, 2),
            Command::SetEtcdAddress { .. } => (13, 2),
            Command::RevokeLease { .. } => (16, 1),
            Command::UpdateLeases { updates, .. } => (17, updates.len() as u64),
            Command::NoteTime { .. } => (18, 1),
            Command::ChangeUsers(_) => (19, 1),
            Command::Follow(_) => (20, 1),
            Command::ChangeSettings(_) => (21, 1),
        },
    }
}

fn result_and_detail(result: &ApplyResult) -> (u64, u64) {
    match result {
        ApplyResult::None => (0, 0),
        ApplyResult::Set => (1, 0),
        ApplyResult::Deleted { existed } => (2, u64::from(*existed)),
        ApplyResult::NodeRegistered { id } => (3, *id),
        ApplyResult::ConditionFailed { current: Some(revision) } => (4, *revision),
        ApplyResult::ConditionFailed { current: None } => (5, 0),
        ApplyResult::IdempotencyKeyReused => (6, 0),
        ApplyResult::Token(outcome) => (7, *outcome as u64),
        ApplyResult::Txn(outcome) => {
            (8, outcome.steps.iter().fold(0, |hash, step| xxh3_64_with_seed(&step.to_le_bytes(), hash)))
        }
        ApplyResult::Refused(Refusal::Compacted { oldest }) => (9, *oldest),
        ApplyResult::Refused(_) => (10, 0),
        ApplyResult::OverQuota(_) => (10, 1),
        ApplyResult::Leased { id } => (11, id.get().cast_unsigned()),
        ApplyResult::Revoked { is_complete } => (12, u64::from(*is_complete)),
        ApplyResult::Users(outcome) => (13, *outcome as u64),
        ApplyResult::Follow(outcome) => (14, xxh3_64_with_seed(&encoded(outcome), 0)),
        ApplyResult::ResponseDiscarded => (15, 0),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use vaultdb_kv::TokenOutcome;

    use super::*;

    fn set(key: &'static str, value: &'static str) -> Op {
        let pairs = vec![(Key::new(key).expect("short"), Bytes::from(value))];
        Op::Command(Command::Set { pairs }.into())
    }

    fn hashed(log_id: LogId, op: &Op, result: ApplyResult, revision: u64, elapsed_ms: u64) -> StateHash {
        let mut hash = StateHash::default();
        hash.add_entry(log_id, op, &Applied { revision, result }, revision, elapsed_ms);
        hash
    }

    /// Nodes of two builds must compute the same hash. The expected value is from another implementation of XXH3.
    #[test]
    fn hash_is_pinned() {
        let mut hash = StateHash::default();
        let answer = |revision| Applied { revision, result: ApplyResult::Set };
        hash.add_entry(LogId { term: 1, index: 1 }, &set("k", "v"), &answer(1), 1, 0);
        hash.add_entry(LogId { term: 1, index: 2 }, &set("k", ""), &answer(2), 2, 0);
        assert_eq!(hash, StateHash(0x2d11_b21d_48bb_4f5d));
    }

    #[test]
    fn every_difference_changes_the_hash() {
        let at = |term, index| LogId { term, index };
        let op = set("k", "v");
        let failed = |current| ApplyResult::ConditionFailed { current };
        let all = [
            hashed(at(1, 2), &op, ApplyResult::Set, 3, 4),
            hashed(at(2, 2), &op, ApplyResult::Set, 3, 4),
            hashed(at(1, 3), &op, ApplyResult::Set, 3, 4),
            hashed(at(1, 2), &op, ApplyResult::Set, 4, 4),
            hashed(at(1, 2), &op, ApplyResult::Set, 3, 5),
            hashed(at(1, 2), &set("k", "w"), ApplyResult::Set, 3, 4),
            hashed(at(1, 2), &set("kv", ""), ApplyResult::Set, 3, 4),
            hashed(at(1, 2), &Op::Blank, ApplyResult::None, 3, 4),
            hashed(at(1, 2), &Op::Membership(Bytes::from("m")), ApplyResult::None, 3, 4),
            hashed(at(1, 2), &op, failed(None), 3, 4),
            hashed(at(1, 2), &op, failed(Some(0)), 3, 4),
            hashed(at(1, 2), &op, failed(Some(1)), 3, 4),
            hashed(at(1, 2), &op, ApplyResult::IdempotencyKeyReused, 3, 4),
        ];
        let distinct: std::collections::HashSet<StateHash> = all.iter().copied().collect();
        assert_eq!(distinct.len(), all.len());
    }

    #[test]
    fn every_part_of_a_token_changes_the_hash() {
        let create = |change: fn(&mut Token)| {
            let mut token =
                Token { name: "n".into(), hash: [0; 32], grants: Grants::default(), expires_ms: None };
            change(&mut token);
            let command = Command::CreateToken { token: token.into(), now_ms: 0 };
            let result = ApplyResult::Token(TokenOutcome::Created);
            hashed(LogId { term: 1, index: 1 }, &Op::Command(command.into()), result, 0, 0)
        };
        let all = [
            create(|_| {}),
            create(|token| token.name = "m".into()),
            create(|token| token.hash[31] = 1),
            create(|token| token.grants.read = vec![String::new()]),
            create(|token| token.grants.write = vec![String::new()]),
            create(|token| token.grants.monitor = true),
            create(|token| token.grants.operator = true),
            create(|token| token.grants.admin = true),
            create(|token| token.grants.join = true),
            create(|token| token.expires_ms = Some(0)),
        ];
        let distinct: std::collections::HashSet<StateHash> = all.iter().copied().collect();
        assert_eq!(distinct.len(), all.len());
    }
}
