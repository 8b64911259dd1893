//! A secure cluster on real sockets. Only its members can say anything on the Raft port.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::future::{join_all, BoxFuture};
use p256::pkcs8::EncodePrivateKey;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    date_time_ymd, BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa,
    KeyPair,
};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde_json::json;
use tokio::io::{split, AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use vaultdb_consensus::api::MemberOrder;
use vaultdb_consensus::bootstrap::facts::Entry;
use vaultdb_consensus::bootstrap::{boot, BootOptions};
use vaultdb_consensus::transport::{Connection, Dial, Request};
use vaultdb_kit::clusters::every_request::every_request;
use vaultdb_kit::clusters::rough_peer::{ask, RoughPeer};
use vaultdb_kit::clusters::sockets::Sockets;
use vaultdb_kit::clusters::{certificates, deadline, eventually, read_at, set, Cluster, Plan, PATIENCE};
use vaultdb_kv::{unix_ms, ClusterSecrets, Consistency, MemberAddr, Principal};

const SECRET: &str = "the secret of the cluster, long enough";
const OTHER_SECRET: &str = "the secret of another cluster, as long";
/// Positions in the list of responses.
const DONE: u8 = 0;
const REFUSED: u8 = 1;
const IS_MEMBER: u8 = 14;
/// More elections than in any test, and far less than what [`every_request`] asks for.
const TERM_MAX: u64 = 1_000_000;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(key: KeyPair) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "VaultDB cluster authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, key).unwrap()
}

/// Must stay the same in all releases, or nodes of two of them would not trust each other.
fn authority_of(secret: &str) -> Authority {
    let key = ClusterSecrets::parse(secret).unwrap().current().derive("certificate authority 0");
    let der = p256::SecretKey::from_slice(&key).unwrap().to_pkcs8_der().unwrap();
    authority(KeyPair::try_from(der.as_bytes()).unwrap())
}

/// Calls nodes with any certificate, or none.
struct TlsDialler {
    sockets: Arc<Sockets>,
    config: Arc<ClientConfig>,
}

impl Dial for TlsDialler {
    fn dial<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let stream = TcpStream::connect(self.sockets.resolve(name)?).await?;
            let connector = TlsConnector::from(self.config.clone());
            let (read, write) = split(connector.connect(raft_port(), stream).await?);
            Ok(Connection { read: Box::new(read), write: Box::new(write), ip: None })
        })
    }
}

fn raft_port() -> ServerName<'static> {
    ServerName::try_from("raft.vaultdb").unwrap()
}

/// A caller that trusts the nodes of the cluster. `change` can spoil its certificate.
fn caller(issuer: &Authority, name: &str, change: impl Fn(&mut CertificateParams)) -> Arc<ClientConfig> {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, issuer).unwrap();
    let key = PrivateKeyDer::from(key);
    Arc::new(trusting().with_client_auth_cert(vec![certificate.der().clone()], key).unwrap())
}

fn trusting() -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    let mut roots = RootCertStore::empty();
    roots.add(authority_of(SECRET).der().clone()).unwrap();
    let provider = vaultdb_client::tls::provider();
    let builder = ClientConfig::builder_with_provider(provider);
    builder.with_protocol_versions(&[&rustls::version::TLS13]).unwrap().with_root_certificates(roots)
}

fn rough_peer(cluster: &Cluster, config: Arc<ClientConfig>) -> RoughPeer<'_> {
    RoughPeer { cluster, dialler: Arc::new(TlsDialler { sockets: cluster.sockets.clone(), config }) }
}

async fn start(nodes: usize) -> Cluster {
    let plan = Plan { secret: Some(SECRET), snapshot_logs_since_last: 50, ..Plan::default() };
    Cluster::start_with(nodes, plan).await
}

async fn assert_works(cluster: &Cluster, value: &str) {
    let all: Vec<usize> = (0..cluster.nodes.len()).collect();
    cluster.put_among(&all, "k", value).await;
    for node in all {
        assert_eq!(cluster.read(node, "k", 10_000).await.unwrap().as_deref(), Some(value), "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secure_cluster_elects_writes_and_sends_snapshots() {
    let mut cluster = start(1).await;
    for i in 0..200 {
        cluster.put(0, &format!("k{i}"), &"v".repeat(20_000), 5_000).await.unwrap();
    }
    eventually("the log is purged", || (cluster.nodes[0].status().purged > 0).then_some(())).await;
    for name in ["node1", "node2"] {
        let new = cluster.join(name).await;
        eventually("it has a snapshot", || {
            (cluster.nodes[new].status().transfer_totals.installed > 0).then_some(())
        })
        .await;
    }
    cluster.wait_voters(3).await;
    assert_works(&cluster, "v").await;
    let leader = cluster.leader().await;
    cluster.nodes.remove(leader).shutdown().await;
    assert_works(&cluster, "after an election").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_else_is_heard() {
    let cluster = start(3).await;
    let cluster_id = cluster.nodes[0].status().cluster_id;
    let [node2, node3] = [2, 3].map(|id| format!("n{id}.{cluster_id}.vaultdb"));
    let ours = authority_of(SECRET);
    let fresh = |_: &mut CertificateParams| {};
    for (whose, config) in [
        ("none", Arc::new(trusting().with_no_client_auth())),
        ("a self-made one", caller(&authority(KeyPair::generate().unwrap()), &node2, fresh)),
        ("of another cluster", caller(&authority_of(OTHER_SECRET), &node2, fresh)),
        ("of another node", caller(&ours, &node3, fresh)),
        ("of the HTTP port", caller(&ours, &node2, |params| params.extended_key_usages = vec![ServerAuth])),
        ("expired", caller(&ours, &node2, |params| params.not_after = date_time_ymd(2020, 1, 1))),
    ] {
        for request in every_request(2) {
            let answer = rough_peer(&cluster, config.clone()).ask(2, 0, &request).await;
            assert!(answer.is_err(), "certificate: {whose}: {request:?}: {answer:?}");
        }
    }
    let plain = RoughPeer { cluster: &cluster, dialler: cluster.sockets.clone() };
    for request in every_request(2) {
        assert!(plain.ask(2, 0, &request).await.is_err(), "{request:?}");
    }
    assert!(cluster.nodes.iter().all(|node| node.leadership().term < TERM_MAX), "a vote had an effect");
    // Only the certificates were wrong.
    let genuine = rough_peer(&cluster, caller(&ours, &node2, fresh));
    assert_eq!(genuine.ask(2, 0, Request::Ping).await.unwrap(), [DONE]);
    assert_works(&cluster, "after").await;
    cluster.stop().await;
}

/// Neither on a new connection nor on one that was open before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_only_learns_of_its_removal() {
    let mut cluster = start(4).await;
    let gone = cluster.nodes.pop().unwrap();
    let (member, cluster_id) = (gone.status().node, gone.status().cluster_id);
    gone.shutdown().await;
    let name = format!("n{}.{cluster_id}.vaultdb", member.id);
    let peer = rough_peer(&cluster, caller(&authority_of(SECRET), &name, |_| {}));
    let mut open = peer.greet(member.id, 0).await.unwrap();
    assert_eq!(ask(&mut open, Request::Ping).await.unwrap(), [DONE]);

    let order = MemberOrder::Remove { name: member.name };
    cluster.nodes[0].change_member(order, deadline(20_000)).await.unwrap();
    // Then it has applied the removal.
    cluster.read(0, "k", 20_000).await.unwrap();
    let refusal = (REFUSED, format!("node {} was removed from the cluster", member.id));
    let refusal = postcard::to_vec(&refusal).unwrap();
    for request in every_request(member.id).iter().filter(|request| **request != Request::GetMembership) {
        assert_eq!(ask(&mut open, request).await.unwrap(), refusal, "{request:?}");
        assert_eq!(peer.ask(member.id, 0, request).await.unwrap(), refusal, "{request:?}");
    }
    assert!(cluster.nodes.iter().all(|node| node.leadership().term < TERM_MAX), "a vote had an effect");
    let told = async {
        // The node asks a quorum, which may not answer at once.
        while ask(&mut open, Request::GetMembership).await.unwrap() != [IS_MEMBER, 0] {}
    };
    timeout(PATIENCE, told).await.expect("it is told");
    cluster.stop().await;
}

/// A new node can join meanwhile, for which it needs connections from and to all others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_open_handshakes_do_not_stop_the_cluster() {
    const HANDSHAKES: usize = 3_000;
    /// So that the test needs few open files. Each node closes most of them anyway.
    const OPEN_MAX: usize = 300;
    let mut cluster = start(3).await;
    let mut hello = Vec::new();
    let config = Arc::new(trusting().with_no_client_auth());
    ClientConnection::new(config, raft_port()).unwrap().write_tls(&mut hello).unwrap();
    let mut open = VecDeque::new();
    for i in 0..HANDSHAKES {
        let addr = cluster.sockets.resolve(&cluster.nodes[i % 3].status().node.addr.raft).unwrap();
        let mut stream = TcpStream::connect(addr).await.unwrap();
        // Every other one gets an answer and says no more.
        stream.write_all(&hello[..hello.len() / (1 + i / 3 % 2)]).await.unwrap();
        open.push_back(stream);
        if open.len() > OPEN_MAX {
            open.pop_front();
        }
    }
    cluster.join("node3").await;
    cluster.wait_voters(4).await;
    assert_works(&cluster, "after").await;
    drop(open);
    cluster.stop().await;
}

/// The HTTP port of a new node, as far as others need it to form a cluster.
async fn serve_status(listener: TcpListener, name: String, addr: MemberAddr) {
    let node = json!({ "name": name, "id": null, "haddr": addr.http, "raddr": addr.raft, "uptime_ms": 1 });
    let body = json!({ "node": node, "cluster": { "id": "", "version": 0 } }).to_string();
    let acceptor = TlsAcceptor::from(certificates(SECRET).http_server());
    loop {
        // A caller that gave up asks again.
        drop(answer(&acceptor, listener.accept().await.unwrap().0, &body).await);
    }
}

/// Only if the caller knows the cluster secret.
async fn answer(acceptor: &TlsAcceptor, stream: TcpStream, body: &str) -> io::Result<()> {
    let mut stream = BufReader::new(acceptor.accept(stream).await?);
    let (mut line, mut credential) = (String::new(), String::new());
    while line != "\r\n" {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(bearer) = line.strip_prefix("authorization: Bearer ") {
            credential = bearer.trim().to_owned();
        }
    }
    let caller = ClusterSecrets::parse(SECRET).unwrap().verify_credential(&credential, unix_ms());
    let status = if caller == Some(Principal::NewNode) { "200 OK" } else { "401 Unauthorized" };
    let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
    stream.write_all((head + body).as_bytes()).await?;
    stream.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_nodes_form_a_secure_cluster() {
    let mut listeners = Vec::new();
    for _ in 0..3 {
        let (http, raft) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        );
        let [http_addr, raft_addr] =
            [&http, &raft].map(|listener| listener.local_addr().unwrap().to_string());
        listeners.push((http, raft.into_std().unwrap(), MemberAddr { raft: raft_addr, http: http_addr }));
    }
    let peers: Vec<String> = listeners.iter().map(|(.., addr)| addr.http.clone()).collect();
    let booting = listeners.into_iter().enumerate().map(|(i, (http, raft_listener, addr))| {
        let name = format!("node{i}");
        tokio::spawn(serve_status(http, name.clone(), addr.clone()));
        let node = Plan::default().node_options("node0", None, Arc::default(), Arc::default());
        boot(BootOptions {
            entry: Entry::Form { expect: 3 },
            peers: peers.clone(),
            cluster_secrets: Some(Arc::new(ClusterSecrets::parse(SECRET).unwrap())),
            certificates: Some(certificates(SECRET)),
            ..BootOptions::new(node, name, addr, vec![raft_listener])
        })
    });
    let booted = timeout(PATIENCE, join_all(booting)).await.expect("they form a cluster");
    let nodes: Vec<_> = booted.into_iter().map(Result::unwrap).collect();
    let write = async {
        loop {
            let leader =
                eventually("a leader", || nodes.iter().find(|node| node.leadership().is_local)).await;
            let written = leader.propose(vec![set("k", "v")], Instant::now(), deadline(10_000)).await;
            if written[0].is_ok() {
                return;
            }
        }
    };
    timeout(PATIENCE, write).await.expect("it accepts writes");
    for node in &nodes {
        assert_eq!(node.status().members.len(), 3);
        let read = read_at(node, Consistency::Linearizable.into(), "k", 10_000).await;
        assert_eq!(read.unwrap().as_deref(), Some("v"));
    }
    for node in &nodes {
        node.shutdown().await;
    }
}
