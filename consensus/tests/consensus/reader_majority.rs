//! A follower that reads asks the leader and the voters at the same time (ADR 44).

use tokio::task::JoinHandle;
use vaultdb_consensus::api::{JoinRequest, MemberOrder};
use vaultdb_consensus::identity::Identity;
use vaultdb_consensus::Timing;
use vaultdb_kit::clusters::{addr, deadline, eventually, read_at, Cluster, Plan};
use vaultdb_kv::{Consistency, MemberRole, ReadError};

/// No node gives up on its leader during a test, and few heartbeats are sent.
const CALM: Timing =
    Timing { heartbeat_interval_ms: 500, election_timeout_ms_min: 20_000, election_timeout_ms_max: 25_000 };
const LEADER: usize = 0;
const READER: usize = 1;
/// For a read that must not succeed.
const REFUSAL_MS: u64 = 700;

/// Every node has the value "old".
async fn start(voters: usize) -> Cluster {
    let cluster = Cluster::start_with(voters, Plan { timing: CALM, ..Plan::default() }).await;
    assert_eq!(cluster.leader().await, LEADER);
    cluster.put(LEADER, "k", "old", 5_000).await.unwrap();
    for node in 0..voters {
        expect(&cluster, node, "old").await;
    }
    cluster
}

async fn expect(cluster: &Cluster, node: usize, value: &str) {
    assert_eq!(cluster.read(node, "k", 10_000).await.unwrap().as_deref(), Some(value));
}

fn sent_bytes(cluster: &Cluster, node: usize) -> u64 {
    let members = cluster.nodes[node].status().members;
    members.iter().filter_map(|member| member.traffic.as_ref()).map(|traffic| traffic.sent_bytes).sum()
}

/// Returns once the reader has sent something.
async fn begin_read(cluster: &Cluster, ms: u64) -> JoinHandle<Result<Option<String>, ReadError>> {
    let (node, before) = (cluster.nodes[READER].clone(), sent_bytes(cluster, READER));
    let read = tokio::spawn(async move { read_at(&node, Consistency::Linearizable.into(), "k", ms).await });
    eventually("a request", || (sent_bytes(cluster, READER) > before).then_some(())).await;
    read
}

/// The first of `rest` takes over and writes "new". The old leader does not learn of it.
async fn depose(cluster: &Cluster, rest: &[usize]) {
    rest.iter().for_each(|node| cluster.mute(*node, LEADER));
    let (old, successor) = (cluster.nodes[LEADER].clone(), cluster.nodes[rest[0]].status().node.name);
    tokio::spawn(async move { old.transfer_leader(Some(successor), deadline(10_000)).await });
    cluster.put_among(rest, "k", "new").await;
    assert!(cluster.nodes[LEADER].leadership().is_local);
}

/// The leader hears no majority, so only the reader can have gathered one.
#[tokio::test]
async fn a_follower_gathers_its_own_majority() {
    let cluster = start(5).await;
    (2..5).for_each(|node| cluster.mute(node, LEADER));
    expect_own_majority(&cluster, READER).await;
    cluster.heal();
    cluster.stop().await;
}

/// On a busy machine, an earlier read may have made the node go through the leader for a while.
async fn expect_own_majority(cluster: &Cluster, node: usize) {
    for _ in 0..20 {
        if let Ok(value) = cluster.read(node, "k", REFUSAL_MS).await {
            return assert_eq!(value.as_deref(), Some("old"));
        }
    }
    panic!("the node does not read without the leader's majority");
}

#[tokio::test]
async fn a_learner_gathers_a_majority_without_counting_itself() {
    let mut cluster = start(3).await;
    let mut identity = Identity::new("learner");
    let (name, instance) = (identity.name.clone(), Some(identity.instance.clone()));
    let request = JoinRequest { addr: addr(&name), name, instance, stays_learner: true, versions: None };
    let reply = cluster.nodes[LEADER].join(request, deadline(5_000)).await.unwrap();
    (identity.cluster_id, identity.node_id) = (Some(reply.cluster_id), Some(reply.id));
    let learner = cluster.launch(&identity);
    expect(&cluster, learner, "old").await;
    (1..3).for_each(|node| cluster.mute(node, LEADER));
    expect_own_majority(&cluster, learner).await;
    cluster.cut(&[learner], &[1, 2]);
    assert_eq!(cluster.read(learner, "k", REFUSAL_MS).await, Err(ReadError::NoLeader));
    cluster.heal();
    cluster.stop().await;
}

#[tokio::test]
async fn with_three_voters_a_read_is_one_request() {
    const READS: u64 = 500;
    /// A request and its answer have about 35 bytes.
    const BYTES_MAX: u64 = 50;
    let cluster = start(3).await;
    let total = || (0..3).map(|node| sent_bytes(&cluster, node)).sum::<u64>();
    let (before, began) = (total(), std::time::Instant::now());
    for _ in 0..READS {
        expect(&cluster, READER, "old").await;
    }
    let after = total();
    // Heartbeats and the status of peers grow with the time that the reads take, so they are counted for as long again.
    tokio::time::sleep(began.elapsed()).await;
    let background = total() - after;
    let bytes = (after - before).saturating_sub(background) / READS;
    assert!(bytes < BYTES_MAX, "{bytes} bytes for each read");
    cluster.stop().await;
}

#[tokio::test]
async fn a_round_does_not_wait_for_earlier_ones() {
    let cluster = start(3).await;
    cluster.mute(LEADER, READER);
    let mut reads = Vec::new();
    for _ in 0..30 {
        reads.push(begin_read(&cluster, 10_000).await);
    }
    cluster.heal();
    for read in reads {
        assert_eq!(read.await.unwrap().unwrap().as_deref(), Some("old"));
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_follower_that_reaches_only_the_leader_reads() {
    for is_silent in [true, false] {
        let cluster = start(5).await;
        match is_silent {
            true => (2..5).for_each(|node| cluster.mute(node, READER)),
            false => cluster.cut(&[READER], &[2, 3, 4]),
        }
        cluster.put(LEADER, "k", "new", 5_000).await.unwrap();
        expect(&cluster, READER, "new").await;
        cluster.heal();
        cluster.stop().await;
    }
}

/// The reader still follows the old leader, and reaches voters that have elected the new one.
#[tokio::test]
async fn a_deposed_leader_and_its_follower_are_no_majority() {
    let cluster = start(5).await;
    cluster.cut(&[READER], &[2]);
    depose(&cluster, &[2, 3, 4]).await;
    assert_eq!(cluster.read(READER, "k", REFUSAL_MS).await, Err(ReadError::NoLeader));
    cluster.heal();
    expect(&cluster, READER, "new").await;
    cluster.stop().await;
}

/// The reader has missed that three voters became five, and takes itself and the deposed leader for a majority.
#[tokio::test]
async fn a_majority_of_former_voters_confirms_nothing() {
    let mut cluster = start(3).await;
    cluster.mute(LEADER, READER);
    for name in ["node2", "node3", "node4"] {
        cluster.pipes.cut(&addr("node1").raft, &addr(name).raft);
    }
    for name in ["node3", "node4"] {
        let node = cluster.join(name).await;
        expect(&cluster, node, "old").await;
        // The leader promotes nobody by itself while a voter is silent.
        let order = MemberOrder::Promote { name: name.into() };
        cluster.nodes[LEADER].change_member(order, deadline(10_000)).await.unwrap();
    }
    let voters = |node: usize| {
        let members = cluster.nodes[node].status().members;
        members.iter().filter(|member| member.role == MemberRole::Voter).count()
    };
    eventually("five voters", || (2..5).all(|node| voters(node) == 5).then_some(())).await;
    cluster.put(LEADER, "k", "old", 5_000).await.unwrap();
    depose(&cluster, &[2, 3, 4]).await;
    assert_eq!(voters(READER), 3);
    let read = begin_read(&cluster, 2 * REFUSAL_MS).await;
    cluster.unmute(LEADER, READER);
    assert_eq!(read.await.unwrap(), Err(ReadError::NoLeader));
    cluster.heal();
    expect(&cluster, READER, "new").await;
    cluster.stop().await;
}
