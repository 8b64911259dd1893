//! Replication does not wait for round trips that it can do without.

use std::time::{Duration, Instant};

use futures::future::join_all;
use vaultdb_consensus::api::Claim;
use vaultdb_consensus::transport::Request;
use vaultdb_consensus::Timing;
use vaultdb_kit::clusters::every_request::fields;
use vaultdb_kit::clusters::rough_peer::RoughPeer;
use vaultdb_kit::clusters::{deadline, eventually, set, Cluster, Plan};
use vaultdb_kv::FaultKind;
use vaultdb_storage::{LogId, Vote};

/// Nobody starts an election while a test holds answers back.
const PATIENT: Timing =
    Timing { heartbeat_interval_ms: 50, election_timeout_ms_min: 30_000, election_timeout_ms_max: 40_000 };

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_do_not_wait_for_earlier_answers() {
    let cluster = Cluster::start_with(3, Plan { timing: PATIENT, ..Plan::default() }).await;
    let arrives = async |value: String| {
        cluster.put(0, "k", &value, 10_000).await.unwrap();
        eventually("it arrives", || (cluster.read_stale(2, "k").as_ref() == Some(&value)).then_some(()))
            .await;
    };
    arrives("first".into()).await;
    cluster.mute(2, 0);
    for value in 0..32 {
        arrives(value.to_string()).await;
    }
    cluster.unmute(2, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_batches_enter_the_log_in_the_order_sent() {
    let cluster = Cluster::start_with(2, Plan { timing: PATIENT, ..Plan::default() }).await;
    let leader = cluster.nodes[cluster.leader().await].status().node.id;
    let forward = |_| cluster.nodes[1].forward(leader, vec![set("k", "v")], deadline(20_000));
    // Beyond 30 futures, `join_all` does not promise the order in which they begin.
    for _ in 0..4 {
        let answers = join_all((0..30).map(forward)).await;
        let indexes =
            Vec::from_iter(answers.into_iter().flatten().map(|answer| answer.unwrap().log_id.index));
        assert!(indexes.is_sorted(), "{indexes:?}");
    }
    cluster.stop().await;
}

/// One follower has the whole log, and the other one lacks its second half.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_finds_the_end_of_each_log() {
    let tune = |raft: &mut vaultdb_consensus::RaftOptions| raft.append_entries_max = 16;
    let cluster = Cluster::start_with(3, Plan { timing: PATIENT, tune, ..Plan::default() }).await;
    let write = async |value| {
        let answers =
            cluster.nodes[0].propose(vec![set("k", value); 1_000], Instant::now(), deadline(20_000)).await;
        assert!(answers.iter().all(Result::is_ok));
    };
    write("early").await;
    let cut = FaultKind::PeerDrop { peer: Some("node2".into()) };
    cluster.faults.inject(cut, Duration::from_secs(60)).unwrap();
    write("late").await;
    cluster.nodes[0].transfer_leader(Some("node1".into()), deadline(20_000)).await.unwrap();
    cluster.put_among(&[1], "other", "v").await;
    cluster.faults.clear(None);
    assert_eq!(cluster.read(2, "k", 20_000).await.unwrap().as_deref(), Some("late"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_says_where_its_log_ends() {
    // These are positions in the lists of responses and of answers to an append.
    const HINTED_CONFLICT: [u8; 2] = [2, 4];
    let cluster = Cluster::start_with(2, Plan { timing: PATIENT, ..Plan::default() }).await;
    let mut answers = cluster.nodes[0].propose(vec![set("k", "v")], Instant::now(), deadline(20_000)).await;
    let written = answers.remove(0).unwrap().log_id;

    let leader = Vote { term: written.term, node_id: cluster.nodes[0].status().node.id, committed: true };
    let missing = LogId { index: written.index + 1_000, ..written };
    let append = Request::Append(fields((leader, Some(missing), Vec::<()>::new(), None::<LogId>)));
    let peer = RoughPeer { cluster: &cluster, dialler: cluster.pipes.dialler("rough:1") };
    let answer = peer.ask(leader.node_id, 1, append).await.unwrap();
    let hint: Vec<LogId> = postcard::from_bytes(answer.strip_prefix(&HINTED_CONFLICT).unwrap()).unwrap();
    assert!((written..missing).contains(hint.last().unwrap()), "{hint:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_addresses_of_members_are_passed_on() {
    let cluster = Cluster::start_with(2, Plan { timing: PATIENT, ..Plan::default() }).await;
    let peer = RoughPeer { cluster: &cluster, dialler: cluster.pipes.dialler("rough:1") };
    let removed = Claim { id: 9, addr: vaultdb_kit::clusters::addr("removed"), since_ms: 1 };
    // A status has the alarms, the applied index, and lists of addresses, sites and IP addresses.
    let status = ((false, false), 0_u64, Some((vec![removed], Vec::<u8>::new(), Vec::<u8>::new())));
    let response = peer
        .ask(cluster.nodes[0].status().node.id, 1, Request::ExchangeStatus(fields(status)))
        .await
        .unwrap();
    let (_, _, claims): ((bool, bool), u64, Option<Vec<Claim>>) =
        postcard::from_bytes(&response[1..]).unwrap();
    let claims = claims.unwrap();
    assert!(!claims.is_empty() && claims.iter().all(|claim| claim.id != 9), "{claims:?}");
    cluster.stop().await;
}
