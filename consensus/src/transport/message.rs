//! Messages between nodes on the Raft port.
//!
//! A frame is a length (u32, big endian), a request id (u64, little endian) and an encoded message. The first frame of a
//! connection is a [`Greeting`](super::hello::Greeting) instead.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::codec::FramedRead;
use vaultdb_kv::disk::majority::SpaceReport;
use vaultdb_kv::{decode, AdminError, LeaseId, LeaseTime, NodeId};
use vaultdb_storage::{Checkpoint, LogId, SnapshotMeta, Vote};

use super::frame_codec::{FrameCodec, FRAME_BYTES_MAX, LENGTH_BYTES};
use super::votes;
use crate::api::{Alarms, Claim, Committed, JoinReply, JoinRequest, MemberOrder, MemberReply, ProposeError};
use crate::log_entry::{self, LogPayload, SharedCommand};
use crate::site::{Rank, SiteClaim};

pub const SNAPSHOT_CHUNK_BYTES: usize = 512 * 1024;
/// The number of a snapshot's chunks in flight. It is enough that neither end waits for the other's disk.
pub const SNAPSHOT_CHUNKS_MAX: usize = 4;

/// Frames are collected up to about this many bytes for one write.
pub const WRITE_BYTES: usize = 256 * 1024;
/// A buffer of this size takes a full append, and is kept for the next one.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// How long a write may wait for the other end to read.
const WRITE_MS_MAX: u64 = 5_000;

const ID_BYTES: usize = 8;
/// The limit on the items of one list in a message. The longest list has as many entries as `append_entries_max` allows.
const ITEMS_MAX: usize = 65_536;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    #[serde(deserialize_with = "votes::decode_leader")]
    pub vote: Vote,
    pub prev: Option<LogId>,
    #[serde(deserialize_with = "decode_items")]
    pub entries: Vec<(LogId, LogPayload)>,
    pub leader_commit: Option<LogId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendAnswer {
    Success,
    Partial(Option<LogId>),
    Conflict,
    HigherVote(#[serde(deserialize_with = "votes::decode")] Vote),
    /// A conflict with some ids of the follower's log, up to its last one. They spare the leader a bisection of its whole log, with a
    /// round trip for each step.
    HintedConflict(#[serde(deserialize_with = "decode_items")] Vec<LogId>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteCall {
    #[serde(deserialize_with = "votes::decode_candidate")]
    pub vote: Vote,
    pub last: Option<LogId>,
    pub leadership_transfer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteAnswer {
    #[serde(deserialize_with = "votes::decode")]
    pub vote: Vote,
    pub granted: bool,
    pub last: Option<LogId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotBegin {
    #[serde(deserialize_with = "votes::decode_leader")]
    pub vote: Vote,
    pub meta: SnapshotMeta,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotChunk {
    pub file: u32,
    pub offset: u64,
    #[serde(deserialize_with = "decode_chunk")]
    pub data: Bytes,
    pub crc32: u32,
}

/// How a leader makes sure that it still leads before it returns a read index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadOnlyOption {
    /// A quorum confirms it now.
    Quorum,
    /// A quorum confirmed it less than [`crate::Timing::read_lease`] ago.
    Lease,
}

/// What a node that asks the voters itself assumes of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderView {
    pub term: u64,
    /// The entry that names the voters.
    pub membership: Option<LogId>,
}

/// Asks for the remaining time of a lease. With `renew`, it is a keepalive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepAliveRequest {
    pub id: LeaseId,
    pub renew: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeepAliveResponse {
    Alive(LeaseTime),
    Ended,
    /// The response depends on a log entry that is not committed yet.
    AskAgain,
}

/// What members tell each other outside the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub health: Health,
    /// The gossip is sent only when needed. Without it, a status fits into a small packet, which passes wherever heartbeats do.
    pub gossip: Option<Gossip>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    pub alarms: Alarms,
    pub applied: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceStatus {
    pub health: Health,
    pub report: SpaceReport,
    /// The report comes from the measurement that the request has asked for.
    pub has_measured: bool,
}

/// What a node knows of where the members are, itself included.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gossip {
    #[serde(deserialize_with = "decode_items")]
    pub addresses: Vec<Claim>,
    #[serde(deserialize_with = "decode_items")]
    pub sites: Vec<SiteClaim>,
    #[serde(deserialize_with = "decode_items")]
    pub ips: Vec<(NodeId, IpAddr)>,
}

/// What a voter must match to take over from a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The voter needs a higher rank, unless this is [`Offer::ANY_RANK`].
    pub rank: Rank,
    /// A recent commit index of the leader.
    pub committed: u64,
}

impl Offer {
    /// Every voter accepts an offer with this rank, which is the lowest.
    pub const ANY_RANK: Rank = Rank::Tiebreaker;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Ping,
    Append(Append),
    Vote(VoteCall),
    PreVote(VoteCall),
    TransferLeader {
        #[serde(deserialize_with = "votes::decode_leader")]
        from: Vote,
        to: NodeId,
        last: Option<LogId>,
    },
    ReadIndex(ReadOnlyOption),
    /// Asks a voter whether it has voted in no term later than this one.
    ConfirmLeader {
        term: u64,
    },
    Propose {
        #[serde(deserialize_with = "decode_writes")]
        commands: Vec<SharedCommand>,
        deadline_ms: u64,
    },
    /// Like `Propose`, but the leader responds to each command once it is durable in the leader's log.
    Accept {
        #[serde(deserialize_with = "decode_writes")]
        commands: Vec<SharedCommand>,
        deadline_ms: u64,
    },
    Join {
        request: JoinRequest,
        deadline_ms: u64,
    },
    MoveLeader {
        to: Option<String>,
        deadline_ms: u64,
    },
    ChangeMember {
        order: MemberOrder,
        deadline_ms: u64,
    },
    /// Offers a snapshot. The response is `Response::SnapshotResume`.
    SnapshotBegin(SnapshotBegin),
    SnapshotChunk(SnapshotChunk),
    SnapshotEnd,
    /// The addresses that the caller knows, its own included.
    Announce(#[serde(deserialize_with = "decode_items")] Vec<Claim>),
    /// Asks whether the caller is still a member.
    GetMembership,
    /// The state hashes of the caller.
    ExchangeCheckpoints(#[serde(deserialize_with = "decode_items")] Vec<Checkpoint>),
    /// An append without entries that only announces the leader. Unlike an append, it does not wait for the disk.
    Heartbeat(Append),
    Leases(#[serde(deserialize_with = "decode_items")] Vec<KeepAliveRequest>),
    GetAbility,
    /// The sites that the caller knows.
    ExchangeSites(#[serde(deserialize_with = "decode_items")] Vec<SiteClaim>),
    /// Offers leadership. The response is `Done`, or `Refused` with the reason.
    CanLead(Offer),
    /// An operator has chosen the receiver as the leader of this term, whatever its priority.
    HoldLeadership {
        term: u64,
    },
    /// Asks for a read index that holds once the voters of the view confirm its term.
    CommitIndex(ReaderView),
    /// What a member has told the receiver about itself.
    GetIp(NodeId),
    /// Asks for the receiver's snapshot. The response is `SnapshotOffer`.
    GetSnapshot,
    /// Asks for a chunk of the snapshot that was offered on this connection.
    GetChunk {
        file: usize,
        offset: u64,
    },
    /// A ping that needs large packets.
    Probe(Bytes),
    /// The receiver pings the caller. If the ping fails, its leader gets `Refused`, and any other caller
    /// [`Response::CALLER_UNREACHABLE`].
    CallBack,
    /// The response is `Done` if the receiver's storage works, and its large messages reach a majority without the caller.
    CanReplace,
    GetAlarms,
    GetReport(String),
    /// This request is refused. It stays because the position of a variant is its code.
    CheckCertificates,
    /// This call replaces `Announce`, `ExchangeSites`, `GetAbility`, `GetAlarms` and `GetIp`. Those are refused, and stay only because the
    /// position of a variant is its code.
    ExchangeStatus(Box<PeerStatus>),
    /// Asks a voter for its disk space. With an index, it first applies the log up to there, and measures its disk anew.
    GetSpace {
        measure_after: Option<u64>,
    },
    /// The response is `Done` if the receiver is paused, and a snapshot of this size would end that.
    WantsSnapshot {
        bytes: u64,
    },
}

impl Request {
    /// Returns the node whose vote the request carries. Only that node may send it.
    pub fn voter(&self) -> Option<NodeId> {
        match self {
            Request::Append(append) | Request::Heartbeat(append) => Some(append.vote.node_id),
            Request::Vote(call) | Request::PreVote(call) => Some(call.vote.node_id),
            Request::TransferLeader { from, .. } => Some(from.node_id),
            Request::SnapshotBegin(begin) => Some(begin.vote.node_id),
            _ => None,
        }
    }
}

fn decode_items<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    decode::list::<ITEMS_MAX, _, _>(deserializer)
}

/// Decodes forwarded commands. Other nodes may forward only what clients write.
fn decode_writes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SharedCommand>, D::Error> {
    let commands: Vec<SharedCommand> = decode_items(deserializer)?;
    match commands.iter().all(|command| command.inner.is_client_write()) {
        true => Ok(commands),
        false => Err(D::Error::custom("only the leader proposes such a command")),
    }
}

fn decode_chunk<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let data = Bytes::deserialize(deserializer)?;
    match data.len() <= SNAPSHOT_CHUNK_BYTES {
        true => Ok(data),
        false => Err(D::Error::custom(format_args!("a chunk of {} bytes is too large", data.len()))),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Done,
    /// The request was refused for this reason. It had no effect that its sender relies on.
    Refused(String),
    Append(AppendAnswer),
    Vote(VoteAnswer),
    /// The index up to which the state must be applied before the read.
    ReadIndex(u64),
    Confirmed {
        /// The time since the voter last accepted an append of that term's leader, in microseconds.
        heard_us_ago: Option<u64>,
    },
    Propose(#[serde(deserialize_with = "decode_items")] Vec<Result<Committed, ProposeError>>),
    Accept(#[serde(deserialize_with = "decode_items")] Vec<Result<LogId, ProposeError>>),
    Join(Result<JoinReply, AdminError>),
    MoveLeader(Result<String, AdminError>),
    ChangeMember(Result<MemberReply, AdminError>),
    /// For each file of the snapshot, the number of bytes that need not be sent again.
    SnapshotResume(#[serde(deserialize_with = "decode_items")] Vec<u64>),
    /// The receiver's vote after it installed the snapshot.
    Snapshot(#[serde(deserialize_with = "votes::decode")] Vote),
    Announce(#[serde(deserialize_with = "decode_items")] Vec<Claim>),
    IsMember(bool),
    Checkpoints(#[serde(deserialize_with = "decode_items")] Vec<Checkpoint>),
    Leases(#[serde(deserialize_with = "decode_items")] Vec<KeepAliveResponse>),
    Ability {
        has_space: bool,
        applied: u64,
    },
    Sites(#[serde(deserialize_with = "decode_items")] Vec<SiteClaim>),
    Ip(Option<IpAddr>),
    SnapshotOffer(Box<SnapshotMeta>),
    Chunk(SnapshotChunk),
    Alarms(Alarms),
    Report(Bytes),
    Status(Box<PeerStatus>),
    Space(Box<SpaceStatus>),
}

impl Response {
    /// The receiver could not ping the caller. This is no variant of its own, because release 0.9.0 must decode it.
    pub const CALLER_UNREACHABLE: Self = Self::Ip(None);
}

pub type Reader = FramedRead<Box<dyn AsyncRead + Send + Unpin>, FrameCodec>;
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Appends a frame to `out`.
///
/// # Errors
/// `InvalidInput` when the message is larger than [`FRAME_BYTES_MAX`]; `out` is then unchanged.
pub fn push_frame<T: Serialize>(out: &mut Vec<u8>, id: u64, message: &T) -> io::Result<()> {
    let start = out.len();
    out.put_u32(0);
    out.put_u64_le(id);
    log_entry::encode_into(message, out);
    let body_start = start + LENGTH_BYTES;
    let bytes = out.len() - body_start;
    match u32::try_from(bytes) {
        Ok(length) if bytes <= FRAME_BYTES_MAX => {
            out[start..body_start].copy_from_slice(&length.to_be_bytes());
            Ok(())
        }
        Ok(_) | Err(_) => {
            out.truncate(start);
            let reason = format!("a message of {bytes} bytes is larger than {FRAME_BYTES_MAX}");
            Err(io::Error::new(io::ErrorKind::InvalidInput, reason))
        }
    }
}

/// Writes and clears `out`, but keeps its memory for the next frames.
pub async fn write_out(writer: &mut Writer, out: &mut Vec<u8>) -> io::Result<()> {
    let write = async {
        writer.write_all(out).await?;
        // TLS may have kept the last bytes.
        writer.flush().await
    };
    timeout(Duration::from_millis(WRITE_MS_MAX), write).await.map_err(|_| io::ErrorKind::TimedOut)??;
    out.clear();
    out.shrink_to(KEPT_BYTES_MAX);
    Ok(())
}

pub fn parse<T: DeserializeOwned>(mut frame: BytesMut) -> io::Result<(u64, T)> {
    if frame.len() < ID_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame without a request id"));
    }
    let id = frame.get_u64_le();
    Ok((id, log_entry::decode(&frame)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Damage is an error, never a panic.
    #[test]
    fn frames_are_parsed_and_damage_is_refused() {
        let message = Request::Append(Append {
            vote: Vote { term: 3, node_id: 1, committed: true },
            prev: Some(LogId { term: 2, index: 9 }),
            entries: vec![(LogId { term: 3, index: 10 }, LogPayload::Blank)],
            leader_commit: None,
        });
        let mut out = b"before".to_vec();
        push_frame(&mut out, 77, &message).expect("small");
        let (length, bytes) = out[b"before".len()..].split_at(LENGTH_BYTES);
        assert_eq!(length, u32::try_from(bytes.len()).expect("small").to_be_bytes());
        let parsed: (u64, Request) = parse(BytesMut::from(bytes)).expect("parse");
        assert_eq!(parsed, (77, message));
        for cut in 0..bytes.len() {
            assert!(parse::<Request>(BytesMut::from(&bytes[..cut])).is_err());
        }
        // Damage may also give another message, which is then as valid as if it had been sent.
        let mut random: u64 = 1;
        for _ in 0..20_000 {
            let mut damaged = bytes.to_vec();
            for _ in 0..3 {
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                let at = usize::try_from(random >> 33).expect("31 bits") % damaged.len();
                damaged[at] = random.to_le_bytes()[3];
            }
            if let Ok((id, other)) = parse::<Request>(BytesMut::from(&damaged[..])) {
                let mut out = Vec::new();
                push_frame(&mut out, id, &other).expect("small");
                assert_eq!(parse(BytesMut::from(&out[LENGTH_BYTES..])).ok(), Some((id, other)));
            }
        }
    }
}
