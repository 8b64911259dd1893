//! A server with all actors of a node, whose consensus and store are a [`FakeNode`].

use std::net::{SocketAddr, TcpListener};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rcgen::{generate_simple_self_signed, CertifiedKey};
use tokio::sync::mpsc;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use vaultdb_actors::{EventKind, HealthOptions, NodeInfo, Options, System, WorkerHandle};
use vaultdb_client::tls::provider;
use vaultdb_edge::{CertificateRules, Edge, EdgeOptions};
use vaultdb_kit::fake_node::FakeNode;
use vaultdb_kv::access::{token_hash, token_text};
use vaultdb_kv::{unix_ms, ApplyResult, ClusterSecrets, Command, Grants, Token, TokenOutcome, Versions};
use vaultdb_tls::ClientTrust;
use vaultdb_web::{serve, ServerHandle, WebOptions, WebSecurity};

use crate::client::{Answer, Conn, Credentials};

const WORKERS: usize = 2;
/// Of secure servers.
pub const CLUSTER_SECRET: &str = "a secret that all nodes of the cluster know\n";
/// A test that waits longer has failed.
pub const WAIT_MAX: Duration = Duration::from_secs(20);
/// A timeout that no wait of a test reaches, so that whatever happens has another cause.
pub const UNREACHED: Duration = Duration::from_secs(60);

type Job = Box<dyn FnOnce(&WorkerHandle) + Send>;

/// The [`WebOptions`], with those of the edge.
pub struct ServerOptions {
    /// Overrides the one in `edge`.
    pub requests_in_flight_max: usize,
    pub edge: EdgeOptions,
    web: WebOptions,
}

impl Deref for ServerOptions {
    type Target = WebOptions;

    fn deref(&self) -> &WebOptions {
        &self.web
    }
}

impl DerefMut for ServerOptions {
    fn deref_mut(&mut self) -> &mut WebOptions {
        &mut self.web
    }
}

pub struct TestServer {
    pub addr: SocketAddr,
    pub fake: Arc<FakeNode>,
    pub handle: ServerHandle,
    /// Those of an admin, if the server is secure.
    pub credentials: Option<Credentials>,
    jobs: mpsc::UnboundedSender<Job>,
    thread: Option<JoinHandle<()>>,
}

impl TestServer {
    pub fn start() -> Self {
        Self::with(|_, _| ())
    }

    pub fn with(change: impl FnOnce(&mut ServerOptions, &mut Options)) -> Self {
        let server = Self::launch(change, true, None);
        server.until_started();
        server
    }

    /// Raises the cluster version to the newest one.
    pub fn upgraded(self) -> Self {
        self.fake.commit(Command::RaiseVersion { to: Versions::of_this_build().newest });
        self
    }

    /// A node of a secure cluster.
    pub fn secure(change: impl FnOnce(&mut ServerOptions, &mut Options)) -> Self {
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(cert.der().clone()).unwrap();
        let tls = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).unwrap();
        let tls = tls.with_root_certificates(roots).with_no_client_auth();
        let server =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).unwrap();
        let server = server.with_no_client_auth();
        let server = server.with_single_cert(vec![cert.der().clone()], signing_key.into()).unwrap();
        let secrets = Arc::new(ClusterSecrets::parse(CLUSTER_SECRET).unwrap());
        let credentials = Credentials { tls: tls.into(), token: secrets.admin_credential(unix_ms()) };
        let security = |web: &mut ServerOptions, node: &mut Options| {
            let trust = ClientTrust::open(&secrets, None).unwrap();
            web.edge.certificates =
                Some(CertificateRules::optional(trust, vaultdb_kv::ClientCertGrants::User));
            node.cluster_secrets = Some(secrets.clone());
            web.port.tls = Some(server.into());
            web.security = Some(WebSecurity {
                cluster_secrets: secrets,
                authority_pin: [7; 32],
                authority_pem: "the authority".into(),
            });
            change(web, node);
        };
        let server = Self::launch(security, true, Some(credentials));
        server.fake.set(|behavior| behavior.trusts_tokens = true);
        server.until_started();
        server
    }

    /// The same server without and with security.
    pub fn both(change: impl Fn(&mut ServerOptions, &mut Options)) -> [Self; 2] {
        [Self::with(&change), Self::secure(&change)]
    }

    /// A node whose consensus has not started yet.
    pub fn starting() -> Self {
        Self::launch(|_, _| (), false, None)
    }

    fn launch(
        change: impl FnOnce(&mut ServerOptions, &mut Options),
        has_joined: bool,
        credentials: Option<Credentials>,
    ) -> Self {
        let (edge, web) = (EdgeOptions::default(), WebOptions::new("node0"));
        let mut options = ServerOptions { requests_in_flight_max: edge.requests_in_flight_max, edge, web };
        let health = HealthOptions { probe_interval: Duration::from_millis(10), ..HealthOptions::default() };
        let data_dir = Some(std::env::temp_dir().join("vaultdb-no-such-directory"));
        let mut node_options = Options { health, fault_injection: true, data_dir, ..Options::default() };
        change(&mut options, &mut node_options);
        let ServerOptions { requests_in_flight_max, edge, web } = options;
        let edge = Edge::start("node0", &EdgeOptions { requests_in_flight_max, ..edge }).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let fake = FakeNode::leading();
        let node = fake.clone();
        let (jobs, mut next_job) = mpsc::unbounded_channel::<Job>();
        let (handle_sender, handle) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            actix_web::rt::System::new().block_on(async move {
                let info = NodeInfo {
                    name: "node0".into(),
                    haddr: "h:1".into(),
                    raddr: "r:1".into(),
                    version: "test",
                };
                let system = System::start(info, node_options);
                let worker = system.handle().worker();
                if has_joined {
                    system.attach_replica(node);
                }
                let (server, handle) = serve(listener, WORKERS, web, edge, system.handle()).unwrap();
                handle_sender.send(handle).unwrap();
                actix_web::rt::spawn(async move {
                    while let Some(job) = next_job.recv().await {
                        job(&worker);
                    }
                });
                server.await.unwrap();
                system.shutdown().await;
            });
        });
        let handle = handle.recv().unwrap();
        Self { addr, fake, handle, credentials, jobs, thread: Some(thread) }
    }

    /// Waits for the store actors, one per web worker and that of the test, and until all components are healthy.
    fn until_started(&self) {
        until("all actors have started", || {
            let events = self.on_node(|node| node.events().page(0, usize::MAX).events);
            let stores = events.iter().filter(|event| event.component == "store");
            stores.filter(|event| event.what == EventKind::Started).count() == WORKERS + 1
        });
        // Some tests set a timeout for heads that a handshake on a busy machine exceeds.
        until("the node is ready", || self.conn().status_of("/readyz").is_ok_and(|status| status == 200));
    }

    /// Runs a job on a thread that has access to the node.
    pub fn on_node<T: Send + 'static>(&self, job: impl FnOnce(&WorkerHandle) -> T + Send + 'static) -> T {
        let (sender, result) = std::sync::mpsc::channel();
        let job = Box::new(move |node: &WorkerHandle| sender.send(job(node)).unwrap());
        self.jobs.send(job).unwrap_or_else(|_| panic!("the server has stopped"));
        result.recv().unwrap()
    }

    pub fn record_event(&self, detail: &str) {
        let detail = detail.to_owned();
        self.on_node(|node| node.events().record("test", EventKind::Restarted, detail, None));
    }

    /// Waits for the number of requests that were admitted and not answered.
    pub fn until_in_flight(&self, count: usize) {
        let line = format!("\nvaultdb_http_requests_in_flight {count}\n");
        until("the number of requests in flight", || self.get("/metrics").text().contains(&line));
    }

    pub fn until_stopped(&self) {
        until("the server has stopped", || self.thread.as_ref().unwrap().is_finished());
    }

    pub fn conn(&self) -> Conn {
        Conn::open(self.addr, self.credentials.clone())
    }

    /// Creates an access token, which may have expired.
    pub fn token(&self, name: &str, grants: Grants, expires_ms: Option<u64>) -> String {
        let text = token_text(&token_hash(name));
        let token = Token { name: name.into(), hash: token_hash(&text), grants, expires_ms };
        let created = self.fake.commit(Command::CreateToken { token: token.into(), now_ms: 0 });
        assert_eq!(created.applied.result, ApplyResult::Token(TokenOutcome::Created));
        text
    }

    /// A connection of a client with this token, or without one if it is empty.
    pub fn conn_with(&self, token: &str) -> Conn {
        let credentials = self.credentials.clone().unwrap();
        Conn::open(self.addr, Some(Credentials { token: token.into(), ..credentials }))
    }

    /// Sends one request on a new connection, and checks the common headers.
    pub fn call(&self, method: &str, target: &str, head: &str, body: Option<&[u8]>) -> Answer {
        let answer = self.conn().call(method, target, head, body);
        answer.check_common_headers();
        answer
    }

    pub fn get(&self, target: &str) -> Answer {
        self.call("GET", target, "", None)
    }

    pub fn put(&self, target: &str, body: impl AsRef<[u8]>) -> Answer {
        self.call("PUT", target, "", Some(body.as_ref()))
    }

    pub fn post(&self, target: &str, body: impl AsRef<[u8]>) -> Answer {
        self.call("POST", target, "", Some(body.as_ref()))
    }

    pub fn delete(&self, target: &str) -> Answer {
        self.call("DELETE", target, "", None)
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // Stops even though the future is dropped.
        drop(self.handle.stop(false));
        let ended = self.thread.take().unwrap().join();
        assert!(ended.is_ok() || std::thread::panicking());
    }
}

pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_MAX, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}
