//! A node with both ports and its data in a real directory. Its settings are the defaults of the product.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use vaultdb_consensus::identity::{InitialVoter, Member};
use vaultdb_consensus::transport::{Tcp, TcpAccept};
use vaultdb_consensus::{Consensus, ConsensusConfig, NodeOptions, Stores};
use vaultdb_edge::{Edge, EdgeOptions, PortOptions};
use vaultdb_etcd::{EtcdOptions, EtcdServer, Port};
use vaultdb_kv::{DiskBudget, MemberAddr};
use vaultdb_storage::{DiskLog, LogOptions, StateMachine, StoreOptions};
use vaultdb_web::WebOptions;

use crate::actors::Actors;
use crate::events::fail;
use crate::node::default_raft_options;

pub const NODES: u16 = 5;
/// So large that no node creates its next segment, which would be charged to a single operation.
const SEGMENT_BYTES: usize = 32 << 20;

pub fn http_address(node: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 11_000 + node).into()
}

pub fn etcd_address(node: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 2_379 + node).into()
}

fn founder(node: u16) -> InitialVoter {
    let addr =
        MemberAddr { raft: format!("127.0.0.1:{}", 12_000 + node), http: http_address(node).to_string() };
    InitialVoter {
        id: u64::from(node) + 1,
        name: format!("node{node}"),
        instance: format!("instance{node}"),
        addr,
    }
}

/// The main function of a process.
pub fn run(node: u16, directory: &Path) {
    if let Err(error) = actix_rt::System::new().block_on(serve(node, directory)) {
        fail(&format!("node {node}: {error}"));
    }
}

async fn serve(node: u16, directory: &Path) -> Result<(), Box<dyn Error>> {
    let InitialVoter { id, name, instance, addr } = founder(node);
    let member = Member { cluster_id: "simulated".into(), id, name, instance, addr };
    let actors = Actors::start(&member, start_consensus(member.clone(), directory)?, Arc::default(), 1);
    let (handle, edge) = (actors.system.handle(), Edge::start(&member.name, &EdgeOptions::default())?);
    let web = WebOptions::new(member.name);
    let ports = vec![(TcpListener::bind(etcd_address(node))?, Port::default())];
    let _etcd = EtcdServer::start(ports, etcd_options(directory), edge.clone(), &handle)?;
    let (server, _) = vaultdb_web::serve(TcpListener::bind(http_address(node))?, 1, web, edge, handle)?;
    Ok(server.await?)
}

fn start_consensus(me: Member, directory: &Path) -> Result<Consensus, Box<dyn Error>> {
    std::fs::create_dir_all(directory)?;
    let log = LogOptions {
        owner: Some(me.instance.clone()),
        segment_bytes: SEGMENT_BYTES,
        ..LogOptions::default()
    };
    let store = StoreOptions::default();
    let stores = Stores::over(
        Arc::new(DiskLog::open(&directory.join("wal"), log.clone())?),
        Arc::new(StateMachine::open(directory, store.clone())?),
    )?;
    Ok(Consensus::start(ConsensusConfig {
        node: NodeOptions {
            mode: Default::default(),
            data_dir: None,
            site: Default::default(),
            raft: default_raft_options(),
            store,
            log,
            share_reads: true,
            disk_budget: Arc::new(DiskBudget::new(me.name.clone(), Arc::default())),
            faults: Arc::default(),
        },
        bootstrap: true,
        founding: me.id == founder(0).id,
        founders: (0..NODES).map(founder).collect(),
        listener: Box::new(TcpAccept::new([TcpListener::bind(&me.addr.raft)?])),
        dialler: Arc::new(Tcp::default()),
        certificates: None,
        peer_certificate: None,
        stores: Some(stores),
        me,
    })?)
}

fn etcd_options(directory: &Path) -> EtcdOptions {
    EtcdOptions {
        port: PortOptions { connections_max: 1_000, ..PortOptions::default() },
        advertised: String::new(),
        workers: 1,
        streams_max: 16_384,
        connection_streams_max: 4_096,
        stream_window_bytes: 128 << 10,
        backlog_bytes_max: 96 << 20,
        progress_interval: std::time::Duration::from_secs(600),
        snapshots_in_etcd_format: false,
        flags: Default::default(),
        scratch_dir: directory.to_owned(),
    }
}
