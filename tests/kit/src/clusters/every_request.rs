//! One request of each kind that a node can receive on its Raft port.

use serde::Serialize;
use vaultdb_consensus::api::{JoinRequest, MemberOrder};
use vaultdb_consensus::transport::Request;
use vaultdb_kv::{unix_ms, MemberAddr, NodeId};
use vaultdb_storage::{AppliedState, LogId, SnapshotMeta, Vote};

/// The fields of requests have private types. This builds them from a tuple with the same encoding.
pub fn fields<T: serde::de::DeserializeOwned>(tuple: impl Serialize) -> T {
    postcard::from_bytes(&postcard::to_vec(&tuple).unwrap()).unwrap()
}

/// Requests with a vote would raise the term of their receiver. Panics if a kind is missing.
pub fn every_request(from: NodeId) -> Vec<Request> {
    let (term, deadline_ms) = (unix_ms(), 1_000);
    let leader = Vote { term, node_id: from, committed: true };
    let append = (leader, None::<LogId>, Vec::<()>::new(), None::<LogId>);
    let vote = (Vote { committed: false, ..leader }, Some(LogId { term, index: 1_000_000 }), true);
    let addr = MemberAddr { raft: "rogue:1".into(), http: "rogue:2".into() };
    let request =
        JoinRequest { name: "rogue".into(), addr, instance: None, stays_learner: false, versions: None };
    let snapshot = SnapshotMeta { id: "s".into(), applied: AppliedState::default(), files: Vec::new() };
    let requests = vec![
        Request::Ping,
        Request::Append(fields(&append)),
        Request::Vote(fields(vote)),
        Request::PreVote(fields(vote)),
        Request::TransferLeader { from: leader, to: 1, last: None },
        Request::ReadIndex(fields(0_u8)),
        Request::ConfirmLeader { term },
        Request::Propose { commands: Vec::new(), deadline_ms },
        Request::Accept { commands: Vec::new(), deadline_ms },
        Request::Join { request, deadline_ms },
        Request::MoveLeader { to: None, deadline_ms },
        Request::ChangeMember { order: MemberOrder::Remove { name: "node1".into() }, deadline_ms },
        Request::SnapshotBegin(fields((leader, snapshot))),
        Request::SnapshotChunk(fields([0_u8; 4])),
        Request::SnapshotEnd,
        Request::Announce(Vec::new()),
        Request::GetMembership,
        Request::ExchangeCheckpoints(Vec::new()),
        Request::Heartbeat(fields(&append)),
        Request::Leases(Vec::new()),
        Request::GetAbility,
        Request::ExchangeSites(Vec::new()),
        Request::CanLead(fields([0_u8; 2])),
        Request::HoldLeadership { term },
        Request::CommitIndex(fields((term, None::<LogId>))),
        Request::GetIp(1),
        Request::GetSnapshot,
        Request::GetChunk { file: 0, offset: 0 },
        Request::Probe(vec![0; 16].into()),
        Request::CallBack,
        Request::CanReplace,
        Request::GetAlarms,
        Request::GetReport(String::new()),
        Request::CheckCertificates,
        Request::ExchangeStatus(fields([0_u8; 4])),
        Request::GetSpace { measure_after: None },
        Request::WantsSnapshot { bytes: 0 },
    ];
    // The first byte is the kind. Of a known kind, only the fields can be missing.
    let is_known = |kind: &u8| {
        !matches!(postcard::from_bytes::<Request>(&[*kind]), Err(postcard::DeserializerError::Custom(_)))
    };
    let kinds: Vec<u8> = requests.iter().map(|request| postcard::to_vec(request).unwrap()[0]).collect();
    assert_eq!(kinds, (0..=u8::MAX).take_while(is_known).collect::<Vec<_>>(), "add the new request");
    requests
}
