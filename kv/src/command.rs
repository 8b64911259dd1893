//! Replicated commands and their results.
//!
//! They are stored on disk and sent between nodes in a positional encoding: add new variants and fields at the end.

use std::sync::Arc;

use serde::de::{Error, Unexpected};
use serde::{Deserialize, Deserializer, Serialize};

use crate::access::Token;
use crate::bad_input::BadInput;
use crate::conditional_write::{check_pairs, decode_pairs, pairs_bytes, ConditionalWrite, Write};
use crate::decode;
use crate::error::Refusal;
use crate::key::{Key, Revision, Value};
use crate::key_set::KeySet;
use crate::limits::{BUMP_REVISION_MAX, VALUE_BYTES_MAX_DEFAULT};
use crate::member::{decode_address, decode_instance, decode_node_name, MemberAddr, NodeId};
use crate::tokens::TokenOutcome;
use crate::transaction::{Operation, Txn, TxnOutcome};

/// Cheap to clone, since keys and values share their bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// One atomic write. Of several pairs with the same key the last one counts.
    Set {
        #[serde(deserialize_with = "decode_pairs")]
        pairs: Vec<(Key, Value)>,
    },
    /// Succeeds also if the key is absent.
    Delete { key: Key },
    /// Assigns a node id. Ids are never reused. Registering the same `instance` again returns the same id.
    RegisterNode {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
        /// A random id of the data directory; `None` in a manual request.
        #[serde(deserialize_with = "decode_instance")]
        instance: Option<String>,
        addr: MemberAddr,
    },
    /// A write with conditions or an idempotency key.
    ConditionalWrite(Box<ConditionalWrite>),
    /// Skips revisions. The first command of a cluster that was forced from one survivor, whose lost peers may have used them.
    AdvanceRevision {
        #[serde(deserialize_with = "decode_bump")]
        by: u64,
    },
    /// Raises the cluster version: see [`version`](crate::version). Only the leader proposes it.
    RaiseVersion { to: u32 },
    /// From the cluster version [`ACCESS_TOKENS`](crate::version::ACCESS_TOKENS) on, like the next one.
    CreateToken {
        token: Box<Token>,
        /// Unix time by the clock of the node that proposes it: decides which other tokens have expired.
        now_ms: u64,
    },
    RevokeToken {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
    },
    /// The leader wraps the first command of each batch, so that every revision has a time. From the cluster version
    /// [`HISTORY`](crate::version::HISTORY) on, like the following ones.
    Timed {
        unix_ms: u64,
        #[serde(deserialize_with = "decode::nested")]
        command: Arc<Command>,
    },
    /// Discards the history before `revision`, which must be above that of the last compaction.
    Compact { revision: Revision },
    /// Where a node serves etcd clients; empty if it does not.
    SetEtcdAddress {
        #[serde(deserialize_with = "decode_node_name")]
        name: String,
        #[serde(deserialize_with = "decode_address")]
        address: String,
    },
}

impl Command {
    /// Whether it may set a value. A node refuses such commands while its disk is nearly full.
    pub fn grows(&self) -> bool {
        match self {
            Command::Set { .. } => true,
            Command::ConditionalWrite(conditional) => match &conditional.write {
                Write::Set { .. } => true,
                Write::Delete { .. } => false,
                Write::Txn(txn) => {
                    txn.operations().any(|operation| matches!(operation, Operation::Set { .. }))
                }
            },
            Command::Timed { command, .. } => command.grows(),
            Command::Delete { .. }
            | Command::RegisterNode { .. }
            | Command::AdvanceRevision { .. }
            | Command::RaiseVersion { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::Compact { .. }
            | Command::SetEtcdAddress { .. } => false,
        }
    }

    /// Whether it may change far more data than it contains.
    pub fn deletes_range(&self) -> bool {
        let is_range =
            |operation: &Operation| matches!(operation, Operation::Delete { keys: KeySet::Range(_), .. });
        match self {
            Command::ConditionalWrite(conditional) => {
                matches!(&conditional.write, Write::Txn(txn) if txn.operations().any(is_range))
            }
            Command::Timed { command, .. } => command.deletes_range(),
            _ => false,
        }
    }

    /// Whether any node may send it to the leader. All others are proposed by the leader or appended by a recovery.
    pub fn is_client_write(&self) -> bool {
        match self {
            Command::Set { .. }
            | Command::Delete { .. }
            | Command::ConditionalWrite(_)
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::Compact { .. }
            | Command::SetEtcdAddress { .. } => true,
            Command::RegisterNode { .. }
            | Command::AdvanceRevision { .. }
            | Command::RaiseVersion { .. }
            | Command::Timed { .. } => false,
        }
    }

    /// Approximate size, for the limits of queues.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Command::Set { pairs } => pairs_bytes(pairs),
            Command::Delete { key } => key.as_bytes().len(),
            Command::RegisterNode { name, instance, addr } => {
                name.len() + instance.as_ref().map_or(0, String::len) + addr.raft.len() + addr.http.len()
            }
            Command::ConditionalWrite(conditional) => conditional.payload_bytes(),
            Command::AdvanceRevision { .. } | Command::Compact { .. } => size_of::<u64>(),
            Command::RaiseVersion { .. } => size_of::<u32>(),
            Command::CreateToken { token, .. } => token.payload_bytes(),
            Command::RevokeToken { name } => name.len(),
            Command::Timed { command, .. } => command.payload_bytes(),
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
            Write::Txn(_) => {
                Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, Vec::new(), None)))
            }
        }
    }
}

/// Configurable limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub value_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { value_bytes_max: VALUE_BYTES_MAX_DEFAULT }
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
        txn.check(self.value_bytes_max)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// Revision of the state after this command. Entries without data, such as membership changes, do not change it.
    pub revision: Revision,
    pub result: ApplyResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApplyResult {
    /// An entry without a command: the first one of a leader, or a membership change.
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
        /// Revision of the first key that violates the condition; `None` if it is absent.
        current: Option<Revision>,
    },
    /// The key belongs to another request. Nothing was changed.
    IdempotencyKeyReused,
    Token(TokenOutcome),
    Txn(TxnOutcome),
    Refused(Refusal),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Grants;
    use crate::conditional_write::{Condition, IdempotencyKey};
    use crate::limits::{BATCH_BYTES_MAX, BATCH_PAIRS_MAX};

    #[test]
    fn only_sets_grow() {
        let key = Key::new("k").expect("key");
        let conditional = |write| {
            Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, vec![Condition::Present], None)))
        };
        assert!(Command::Set { pairs: vec![] }.grows());
        assert!(conditional(Write::Set { pairs: vec![] }).grows());
        assert!(!conditional(Write::Delete { key: key.clone() }).grows());
        assert!(!Command::Delete { key }.grows());
        assert!(!Command::AdvanceRevision { by: 1 }.grows());
    }

    /// Otherwise old logs would be unreadable.
    #[test]
    fn the_encoding_does_not_change() {
        let key = Key::new("k").expect("key");
        let set = Command::Set { pairs: vec![(key.clone(), Value::from_static(b"v"))] };
        assert_eq!(postcard::to_stdvec(&set).expect("encode"), [0, 1, 1, b'k', 1, b'v']);
        let delete = Command::Delete { key };
        assert_eq!(postcard::to_stdvec(&delete).expect("encode"), [1, 1, b'k']);
        let register = Command::RegisterNode {
            name: "n".into(),
            instance: None,
            addr: MemberAddr { raft: "r:1".into(), http: "h:1".into() },
        };
        assert_eq!(
            postcard::to_stdvec(&register).expect("encode"),
            [2, 1, b'n', 0, 3, b'r', b':', b'1', 3, b'h', b':', b'1']
        );
        let write = Write::Delete { key: Key::new("k").expect("key") };
        let conditions = vec![Condition::Revisions(vec![5]), Condition::Absent];
        let conditional = Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, conditions, None)));
        assert_eq!(postcard::to_stdvec(&conditional).expect("encode"), [3, 1, 1, b'k', 2, 0, 1, 5, 3, 0]);
        let write = Write::Set { pairs: vec![] };
        let name = IdempotencyKey::new("id").expect("visible");
        let conditional =
            Command::ConditionalWrite(Box::new(ConditionalWrite::new(write, vec![], Some(name))));
        let bytes = postcard::to_stdvec(&conditional).expect("encode");
        assert_eq!(bytes[..7], [3, 0, 0, 0, 1, 2, b'i']);
        // 32 bytes of the fingerprint, then the leader's time.
        assert_eq!((bytes.len(), bytes[40]), (41, 0));
        let advance = Command::AdvanceRevision { by: 5 };
        assert_eq!(postcard::to_stdvec(&advance).expect("encode"), [4, 5]);
        let raise = Command::RaiseVersion { to: 2 };
        assert_eq!(postcard::to_stdvec(&raise).expect("encode"), [5, 2]);
    }

    #[test]
    fn the_encoding_of_tokens_does_not_change() {
        let grants = Grants { read: vec!["r".into()], admin: true, ..Grants::default() };
        let token = Token { name: "n".into(), hash: [7; 32], grants, expires_ms: Some(3) };
        let create = Command::CreateToken { token: token.into(), now_ms: 5 };
        let expected = [&[6, 1, b'n'], &[7; 32][..], &[1, 1, b'r', 0, 0, 1, 0, 1, 3, 5]].concat();
        assert_eq!(postcard::to_stdvec(&create).expect("encode"), expected);
        let revoke = Command::RevokeToken { name: "n".into() };
        assert_eq!(postcard::to_stdvec(&revoke).expect("encode"), [7, 1, b'n']);
        use TokenOutcome::{Created, NameTaken, NotFound, Revoked, TooMany};
        for (number, outcome) in (0..).zip([Created, NameTaken, TooMany, Revoked, NotFound]) {
            assert_eq!(postcard::to_stdvec(&ApplyResult::Token(outcome)).expect("encode"), [6, number]);
        }
    }

    /// Bytes from another node never become a command that no client could have sent.
    #[test]
    fn invalid_commands_are_not_decoded() {
        fn encoded(command: impl Serialize) -> Vec<u8> {
            postcard::to_stdvec(&command).expect("encode")
        }
        let pair = |key: usize, value: usize| ("k".repeat(key), "v".repeat(value));
        let delete = |revisions: usize, conditions: usize, key: &str| {
            let condition = (0_u8, vec![5_u64; revisions]);
            let attempt = Some((key, [0_u8; 32], 0_u64));
            encoded((3_u8, (1_u8, "k"), vec![condition; conditions], attempt))
        };
        let register = |name: &str, instance: usize, raft: &str| {
            encoded((2_u8, name, Some("i".repeat(instance)), (raft, "")))
        };
        let create = |name: &str, read: (usize, usize), write: usize| {
            let (read, write) = (vec!["p".repeat(read.1); read.0], vec![""; write]);
            encoded((6_u8, name, [0_u8; 32], (read, write, false, false, false), None::<u64>, 0_u64))
        };
        let valid = [
            encoded((0_u8, vec![pair(1, 0); 128])),
            encoded((0_u8, vec![pair(4096, 16 << 20)])),
            encoded((1_u8, "k")),
            register("n", 72, "r:1"),
            register("n", 0, ""),
            delete(16, 2, "id"),
            encoded((4_u8, 1_u64 << 53)),
            create("n", (64, 128), 64),
        ];
        let invalid = [
            encoded((0_u8, Vec::<(String, String)>::new())),
            encoded((0_u8, vec![pair(1, 0); 129])),
            encoded((0_u8, vec![pair(0, 0)])),
            encoded((0_u8, vec![pair(4097, 0)])),
            encoded((0_u8, vec![pair(1, (16 << 20) + 1)])),
            encoded((0_u8, vec![pair(1, 1 << 21); 2])),
            // More items than there are bytes.
            encoded((0_u8, u64::MAX, "k")),
            encoded((1_u8, "")),
            register("a b", 1, "r:1"),
            register("n", 73, "r:1"),
            register("n", 1, "r"),
            delete(17, 2, "id"),
            delete(16, 3, "id"),
            delete(16, 2, "i d"),
            encoded((4_u8, (1_u64 << 53) + 1)),
            create("a b", (0, 0), 0),
            create("n", (65, 1), 0),
            create("n", (64, 129), 0),
            create("n", (0, 0), 65),
            encoded((7_u8, "a b")),
        ];
        for (bytes, is_valid) in valid.iter().map(|b| (b, true)).chain(invalid.iter().map(|b| (b, false))) {
            let decoded = postcard::from_bytes::<Command>(bytes);
            let start = &bytes[..bytes.len().min(16)];
            assert_eq!(decoded.is_ok(), is_valid, "{start:?} of {} bytes: {:?}", bytes.len(), decoded.err());
        }
    }

    fn pairs(count: usize, value_bytes: usize) -> Vec<(Key, Value)> {
        let value = Value::from(vec![b'v'; value_bytes]);
        (0..count).map(|i| (Key::new(format!("{i:04}")).expect("short key"), value.clone())).collect()
    }

    #[test]
    fn limits_are_inclusive() {
        let limits = Limits::default();
        assert_eq!(limits.check_pairs(&pairs(0, 1)), Err(BadInput::EmptyBatch));
        assert_eq!(limits.check_pairs(&pairs(BATCH_PAIRS_MAX, 1)), Ok(()));
        assert_eq!(
            limits.check_pairs(&pairs(BATCH_PAIRS_MAX + 1, 1)),
            Err(BadInput::TooManyPairs { pairs: BATCH_PAIRS_MAX + 1 })
        );
        assert_eq!(limits.check_pairs(&pairs(1, VALUE_BYTES_MAX_DEFAULT)), Ok(()));
        assert_eq!(
            limits.check_pairs(&pairs(1, VALUE_BYTES_MAX_DEFAULT + 1)),
            Err(BadInput::ValueTooLarge {
                bytes: VALUE_BYTES_MAX_DEFAULT + 1,
                limit: VALUE_BYTES_MAX_DEFAULT
            })
        );
        let each = BATCH_BYTES_MAX / 4 - 4;
        assert_eq!(limits.check_pairs(&pairs(4, each)), Ok(()));
        assert_eq!(
            limits.check_pairs(&pairs(4, each + 1)),
            Err(BadInput::BatchTooLarge { bytes: BATCH_BYTES_MAX + 4 })
        );
    }
}
