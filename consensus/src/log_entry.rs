//! The content of log entries, and the encoding of everything on disk and on the wire: a format byte, then postcard.
//!
//! postcard is positional: fields and variants are only ever added at the end, and any other change raises the format
//! byte. openraft's own types are never encoded, since they may change with its version.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::Mutex;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::sync::oneshot;
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::{decode, Command, MemberAddr, NodeId};
use vaultdb_storage::log::Payload;
use vaultdb_storage::LogId;

const FORMAT: u8 = 1;
/// Estimated memory that an entry takes besides its keys and values.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// A membership that claims more is not one.
const MEMBERS_MAX: usize = 65_536;

/// What a log entry carries, as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogPayload {
    Blank,
    Command(SharedCommand),
    Membership(MembershipRecord),
}

/// Who belongs to the cluster, as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipRecord {
    /// One set of voters, or two during a joint change.
    #[serde(deserialize_with = "decode::list::<2, _, _>")]
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    #[serde(deserialize_with = "decode::map::<MEMBERS_MAX, _, _>")]
    pub nodes: BTreeMap<NodeId, PeerNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PeerNode {
    /// Empty only by default.
    #[serde(deserialize_with = "decode_name")]
    pub name: String,
    pub addr: MemberAddr,
    /// Whether only an operator can make it a voter.
    pub stays_learner: bool,
}

fn decode_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    if !name.is_empty() {
        check_node_name(&name).map_err(D::Error::custom)?;
    }
    Ok(name)
}

impl PeerNode {
    pub fn voter(name: String, addr: MemberAddr) -> Self {
        Self { name, addr, stays_learner: false }
    }
}

impl MembershipRecord {
    pub fn single(id: NodeId, name: &str, addr: &MemberAddr) -> Self {
        let node = PeerNode::voter(name.to_owned(), addr.clone());
        Self { voters: vec![BTreeSet::from([id])], nodes: BTreeMap::from([(id, node)]) }
    }
}

/// A command that the log's cache, each replication stream and the state machine hold at the same time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SharedCommand {
    pub inner: Arc<Command>,
    /// Only of the last command of a batch with an early acknowledgement, and only until the log of the leader takes it.
    #[serde(skip)]
    durable_hook: Option<DurableHook>,
    /// Only of the first command of a batch, and only until the log of the leader takes it.
    #[serde(skip)]
    submitted: Option<Instant>,
}

static PLACEHOLDER: LazyLock<Arc<Command>> = LazyLock::new(|| Arc::new(Command::Set { pairs: Vec::new() }));

impl SharedCommand {
    /// Stands for a committed command that is only in the log. It must never be applied or sent.
    pub fn placeholder() -> Self {
        Self::new(PLACEHOLDER.clone())
    }

    pub fn is_placeholder(&self) -> bool {
        Arc::ptr_eq(&self.inner, &PLACEHOLDER)
    }

    /// Approximate size of its entry in memory, in bytes.
    pub fn weight(&self) -> usize {
        self.inner.payload_bytes() + ENTRY_OVERHEAD_BYTES
    }

    pub fn new(command: Arc<Command>) -> Self {
        Self { inner: command, durable_hook: None, submitted: None }
    }

    pub fn with_durable_hook(mut self, hook: DurableHook) -> Self {
        self.durable_hook = Some(hook);
        self
    }

    pub fn take_durable_hook(&mut self) -> Option<DurableHook> {
        self.durable_hook.take()
    }

    /// Sets when the batch was submitted, unless that is known already.
    pub fn submitted_at(mut self, at: Instant) -> Self {
        self.submitted.get_or_insert(at);
        self
    }

    pub fn take_submitted(&mut self) -> Option<Instant> {
        self.submitted.take()
    }
}

impl PartialEq for SharedCommand {
    fn eq(&self, other: &Self) -> bool {
        self.inner == other.inner
    }
}

impl Eq for SharedCommand {}

impl fmt::Display for SharedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of {} bytes", self.inner.payload_bytes())
    }
}

/// Called with the log id once the entry is durable in this node's log; dropped if it never is.
#[derive(Debug, Clone)]
pub struct DurableHook(Arc<Mutex<Option<oneshot::Sender<LogId>>>>);

impl DurableHook {
    pub fn new() -> (Self, oneshot::Receiver<LogId>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Arc::new(Mutex::new(Some(sender)))), receiver)
    }

    pub fn call(self, id: LogId) {
        if let Some(sender) = self.0.lock().take() {
            // The receiver may have given up at its deadline.
            let _ = sender.send(id);
        }
    }
}

impl Payload for LogPayload {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_into(self, out);
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        decode(bytes)
    }

    fn weight(&self) -> usize {
        match self {
            LogPayload::Blank | LogPayload::Membership(_) => ENTRY_OVERHEAD_BYTES,
            LogPayload::Command(command) => command.weight(),
        }
    }

    fn begins_term(&self) -> bool {
        matches!(self, LogPayload::Blank)
    }
}

/// Appends the format byte and the encoding of `value`.
pub fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    out.push(FORMAT);
    postcard::serialize_with_flavor(value, out).expect("encoding plain data into memory cannot fail");
}

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(value, &mut out);
    out
}

/// # Errors
/// `InvalidData` when the format is unknown or the bytes are not exactly one encoded `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    match bytes.split_first() {
        Some((&FORMAT, rest)) => match postcard::take_from_bytes(rest) {
            Ok((value, [])) => Ok(value),
            Ok((_, left)) => Err(invalid(format!("{} bytes are left after the value", left.len()))),
            Err(e) => Err(invalid(e.to_string())),
        },
        Some((other, _)) => Err(invalid(format!("unsupported format {other}"))),
        None => Err(invalid("no bytes".into())),
    }
}

#[cfg(test)]
mod tests {
    use vaultdb_kv::Key;

    use super::*;

    /// The bytes on disk are pinned, and damage is an error, never a panic.
    #[test]
    fn entries_are_pinned_and_damage_is_refused() {
        let command = Command::Delete { key: Key::new("k").expect("key") };
        let command = LogPayload::Command(SharedCommand::new(Arc::new(command)));
        let addr = MemberAddr { raft: "r:1".into(), http: "h:1".into() };
        let membership = LogPayload::Membership(MembershipRecord::single(7, "n", &addr));
        for (payload, expected) in [
            (command, &[1, 1, 1, 1, b'k'][..]),
            (membership, &b"\x01\x02\x01\x01\x07\x01\x07\x01n\x03r:1\x03h:1\x00"[..]),
        ] {
            let bytes = encode(&payload);
            assert_eq!(bytes, expected);
            assert_eq!(decode::<LogPayload>(&bytes).expect("decode"), payload);
            for cut in 0..bytes.len() {
                assert!(decode::<LogPayload>(&bytes[..cut]).is_err());
            }
            let longer = [&bytes[..], &[0]].concat();
            assert!(decode::<LogPayload>(&longer).is_err());
        }
        assert!(decode::<LogPayload>(&[2, 0]).is_err());
    }
}
