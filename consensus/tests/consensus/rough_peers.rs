//! Whoever reaches the Raft port can send absurd messages and open many connections. Neither stops a node or an election.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use vaultdb_consensus::Timing;
use vaultdb_kit::clusters::rough_peer::RoughPeer;
use vaultdb_kit::clusters::{deadline, eventually, Cluster, Plan, TIMING};
use vaultdb_kv::unix_ms;
use vaultdb_storage::Vote;

/// Positions in the list of requests.
const APPEND: u8 = 1;
const VOTE: u8 = 2;
const PROPOSE: u8 = 7;
const FRAME_BYTES_MAX: u32 = 32 << 20;

fn rough_peer(cluster: &Cluster) -> RoughPeer<'_> {
    RoughPeer { cluster, dialler: cluster.pipes.dialler("rough:1") }
}

async fn assert_works(cluster: &Cluster, value: &str) {
    cluster.put_among(&[0, 1, 2], "k", value).await;
    for node in 0..3 {
        assert_eq!(cluster.read(node, "k", 10_000).await.unwrap().as_deref(), Some(value), "node {node}");
        assert!(cluster.nodes[node].runs());
    }
}

/// Neither in a forwarded write nor in an append of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_writes_are_refused() {
    let cluster = Cluster::start(3).await;
    assert_works(&cluster, "before").await;
    let leader = cluster.leader().await;
    let (id, term) = (cluster.nodes[leader].status().node.id, cluster.nodes[leader].leadership().term);
    let set = |key: &'static str| (0_u8, vec![(key, "rough")]);
    let peer = rough_peer(&cluster);
    for node in cluster.others(&[leader]) {
        let last = cluster.nodes[node].status().last_log;
        let append = |index: u64, key| {
            let entry = ((term, index), 1_u8, set(key));
            (APPEND, (term, id, true), Some((term, last)), vec![entry], Some((term, index)))
        };
        assert!(peer.ask(id, node, append(last + 1, "")).await.is_err(), "an empty key");
        assert!(peer.ask(id, node, append(last + 2, "k")).await.is_err(), "a gap in the log");
        assert!(peer.ask(99, node, append(last + 1, "k")).await.is_err(), "not from the leader");
        let own = cluster.nodes[node].status().node.id;
        assert!(peer.ask(own, leader, (PROPOSE, vec![set("")], 1_000_u64)).await.is_err());
        assert!(peer.ask(own, leader, (PROPOSE, vec![set("valid")], 1_000_u64)).await.is_ok());
    }
    assert_works(&cluster, "after").await;
    cluster.stop().await;
}

/// Neither a term that is refused nor the highest one that is believed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_vote_request_ends_elections() {
    let cluster = Cluster::start(3).await;
    assert_works(&cluster, "before").await;
    let peer = rough_peer(&cluster);
    let request = |term: u64| (VOTE, (term, 99_u64, false), Some((1_000_u64, 1_000_u64)), false);
    // A node listens to a candidate only once the lease of its leader has ended.
    cluster.cut(&[0], &[1, 2]);
    cluster.cut(&[1], &[2]);
    let (highest, end) = (unix_ms(), deadline(20_000));
    for (node, member) in cluster.nodes.iter().enumerate() {
        assert!(peer.ask(99, node, request(u64::MAX - 1)).await.is_err());
        while member.leadership().term < highest {
            assert!(Instant::now() < end, "node {node} does not adopt the term");
            peer.ask(99, node, request(highest)).await.unwrap();
        }
    }
    cluster.heal();
    assert_works(&cluster, "after").await;
    assert!(cluster.nodes[0].leadership().term > highest);
    cluster.stop().await;
}

/// A candidate of a later term has not been chosen by this leader, so it cannot end this leader's lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_successor_in_the_next_term_gets_a_vote_during_the_lease() {
    let timing = Timing { election_timeout_ms_min: 50_000, election_timeout_ms_max: 60_000, ..TIMING };
    let cluster = Cluster::start_with(3, Plan { timing, ..Plan::default() }).await;
    assert_works(&cluster, "before").await;
    let term = cluster.nodes[0].leadership().term;
    for (asked, is_successor, expected) in
        [(term + 1, false, false), (term + 2, true, false), (term + 1, true, true)]
    {
        let request = (VOTE, (asked, 3_u64, false), Some((term, 1_000_u64)), is_successor);
        let answer = rough_peer(&cluster).ask(3, 1, request).await.unwrap();
        let (_kind, _vote, is_granted): (u8, Vote, bool) = postcard::from_bytes(&answer).unwrap();
        assert_eq!(is_granted, expected, "term {asked}, successor: {is_successor}");
    }
    cluster.stop().await;
}

/// Not even while the other members are down, so that none of them contradicts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claimed_cluster_version_stops_no_member() {
    /// Time in which a node that believes the claim would give up.
    const MISTAKE_MS: u64 = 3_000;
    let mut cluster = Cluster::start_with(3, Plan { on_disk: true, ..Plan::default() }).await;
    assert_works(&cluster, "before").await;
    cluster.cut(&[2], &[0, 1]);
    cluster.restart(2).await;
    let peer = rough_peer(&cluster);
    let mut connection = peer.dial(2).await.unwrap();
    connection.write.write_all(&peer.hello_of(u32::MAX, 1, 2)).await.unwrap();
    let mut refusal = Vec::new();
    connection.read.read_to_end(&mut refusal).await.unwrap();
    assert!(String::from_utf8_lossy(&refusal).contains("refused"), "{refusal:?}");
    tokio::time::sleep(Duration::from_millis(MISTAKE_MS)).await;
    assert!(cluster.nodes[2].runs());
    cluster.heal();
    assert_works(&cluster, "after").await;
    cluster.stop().await;
}

/// Some say nothing, others claim to be any node and begin a large frame that never ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_block_elections() {
    const CONNECTIONS: u64 = 300;
    let cluster = Cluster::start(3).await;
    assert_works(&cluster, "before").await;
    let peer = rough_peer(&cluster);
    let mut idle = Vec::new();
    for node in 0..2 {
        for i in 0..CONNECTIONS {
            let mut connection = peer.dial(node).await.unwrap();
            if i % 10 > 0 {
                // The nodes have the ids 1 to 3.
                let begun =
                    [&peer.hello(3 + i / 10, node)[..], &FRAME_BYTES_MAX.to_be_bytes(), &[0; 64]].concat();
                connection.write.write_all(&begun).await.unwrap();
            }
            idle.push(connection);
        }
    }
    // All members have to connect again.
    for node in 0..3 {
        cluster.cut(&[node], &cluster.others(&[node]));
    }
    eventually("the leader is alone", || {
        cluster.nodes.iter().all(|n| !n.status().leadership.is_local || n.status().leads_alone).then_some(())
    })
    .await;
    cluster.heal();
    assert_works(&cluster, "after").await;
    drop(idle);
    cluster.stop().await;
}
