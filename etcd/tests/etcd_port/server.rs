//! A server with all actors of a node, whose consensus is a [`FakeNode`].

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{generate_simple_self_signed, CertifiedKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tempfile::NamedTempFile;
use tokio::time::{sleep, timeout};
use vaultdb_actors::{HealthOptions, NodeInfo, Options, System};
use vaultdb_client::tls::provider;
use vaultdb_edge::{Admission, AuditLog, CertificateRules, Edge, PortOptions, RateLimits};
use vaultdb_etcd::{EtcdOptions, EtcdServer, Port};
use vaultdb_kit::fake_node::FakeNode;
use vaultdb_kv::access::{token_hash, token_text};
use vaultdb_kv::{ClusterSecrets, Command, Grants, Key, Token};

/// A test that takes longer has failed.
const TEST_TIME_MAX: Duration = Duration::from_secs(60);
const NEVER: Duration = Duration::from_secs(600);
pub const SOON: Duration = Duration::from_millis(200);

pub struct Plan {
    pub secure: bool,
    pub options: EtcdOptions,
    pub node: Options,
    pub admission: Admission,
    pub rate_limit: Option<u32>,
    pub certificates: Option<CertificateRules>,
}

pub struct Server {
    pub address: SocketAddr,
    pub tls: Option<Arc<ClientConfig>>,
    /// In PEM.
    pub authority: Option<String>,
    pub fake: Arc<FakeNode>,
    pub edge: Edge,
    pub etcd: EtcdServer,
    audit_file: NamedTempFile,
    system: System,
}

pub fn run(change: impl FnOnce(&mut Plan), test: impl AsyncFnOnce(&Server)) {
    let port = PortOptions {
        connections_max: 100,
        request_timeout: NEVER,
        request_head_timeout: NEVER,
        idle_timeout: NEVER,
        stall_timeout: NEVER,
        tcp_user_timeout: NEVER,
        shutdown_timeout: NEVER,
        ..PortOptions::default()
    };
    let options = EtcdOptions {
        port,
        flags: Default::default(),
        advertised: "node0:2379".into(),
        workers: 2,
        streams_max: 100,
        // Those of the smallest memory budget.
        connection_streams_max: 2_048,
        stream_window_bytes: 64 << 10,
        backlog_bytes_max: 12 << 20,
        progress_interval: SOON,
        snapshots_in_etcd_format: false,
        scratch_dir: std::env::temp_dir(),
    };
    let mut plan = Plan {
        secure: false,
        options,
        node: Options::default(),
        admission: Admission::new(100, 128 << 20),
        rate_limit: None,
        certificates: None,
    };
    change(&mut plan);
    actix_rt::System::new().block_on(async {
        let server = Server::start(plan);
        server.system.handle().wait_started().await;
        timeout(TEST_TIME_MAX, test(&server)).await.expect("the test ends in time");
        server.etcd.stop(false).await;
        server.system.shutdown().await;
    });
}

pub async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(2)).await;
    }
}

fn certificate() -> (Arc<ServerConfig>, (Arc<ClientConfig>, String)) {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![cert.der().clone()], signing_key.into());
    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone()).unwrap();
    // Like older etcd clients. The cluster tests use TLS 1.3.
    let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS12]).unwrap();
    let mut client = client.with_root_certificates(roots).with_no_client_auth();
    client.alpn_protocols = vec![b"h2".to_vec()];
    (server.unwrap().into(), (client.into(), cert.pem()))
}

impl Server {
    fn start(plan: Plan) -> Self {
        let (server_tls, trust) = plan.secure.then(certificate).unzip();
        let (tls, authority) = trust.unzip();
        let cluster_secrets = plan
            .secure
            .then(|| ClusterSecrets::parse("a secret that all nodes of the cluster know").unwrap().into());
        let health = HealthOptions {
            probe_interval: Duration::from_millis(10),
            probe_failed: NEVER,
            ..HealthOptions::default()
        };
        let info =
            NodeInfo { name: "node0".into(), haddr: "h:1".into(), raddr: "r:1".into(), version: "test" };
        let system = System::start(info, Options { health, cluster_secrets, ..plan.node });
        let fake = FakeNode::leading();
        system.attach_replica(fake.clone());
        let audit_file = NamedTempFile::new().unwrap();
        let edge = Edge {
            admission: plan.admission.into(),
            rate_limits: RateLimits::new(plan.rate_limit).into(),
            audit_log: AuditLog::start("node0", Some(audit_file.path()), true).unwrap().into(),
            certificates: plan.certificates,
            ..Edge::start("node0", &Default::default()).unwrap()
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, mut options) = (listener.local_addr().unwrap(), plan.options);
        options.port.tls = server_tls;
        let port = Port { tls: options.port.tls.clone(), ..Port::default() };
        let etcd =
            EtcdServer::start(vec![(listener, port)], options, edge.clone(), &system.handle()).unwrap();
        Self { address, tls, authority, fake, edge, etcd, audit_file, system }
    }

    /// Sets the keys to values of this size, in one revision, which it returns.
    pub fn set(&self, keys: &[&'static str], bytes: usize) -> i64 {
        let pairs = keys.iter().map(|key| (Key::new(*key).unwrap(), vec![b'v'; bytes].into())).collect();
        self.fake.commit(Command::Set { pairs }).applied.revision as i64
    }

    pub fn token(&self, name: &str, grants: Grants) -> String {
        let text = token_text(&token_hash(name));
        let token = Token { name: name.into(), hash: token_hash(&text), grants, expires_ms: None };
        self.fake.commit(Command::CreateToken { token: token.into(), now_ms: 0 });
        text
    }

    pub fn audit_log(&self) -> String {
        std::fs::read_to_string(self.audit_file.path()).unwrap()
    }
}
