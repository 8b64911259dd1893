//! A node with all its actors, whose consensus and store are a [`FakeNode`].

use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use vaultdb_actors::process_stats::{Clocks, LinuxStats, ProcessStats, SystemStats, ThreadStats};
use vaultdb_actors::{
    ActorFault, Committed, Event, EventKind, FaultRequest, HealthOptions, NodeInfo, Options, System,
    WorkerHandle,
};
use vaultdb_kv::{Command, Health, Key};

pub use vaultdb_kit::fake_node::{FakeNode, Reaction, SentBatch};

/// A test that waits longer has failed.
pub const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(2);

/// Process stats and clocks that a test sets.
#[derive(Debug)]
pub struct FakeStats {
    pub process: Mutex<Result<ProcessStats, io::ErrorKind>>,
    /// Progress of the wall clock that the monotonic clock did not make.
    pub wall_jump: Mutex<Duration>,
    /// Progress of both clocks.
    pub elapsed: Mutex<Duration>,
    /// Of every thread; `None` for the real ones.
    pub thread: Mutex<Option<ThreadStats>>,
    /// How long it takes to read the stats of a thread.
    pub thread_delay: Mutex<Duration>,
    start: Instant,
}

impl Default for FakeStats {
    fn default() -> Self {
        let process = ProcessStats {
            open_files: 10,
            open_files_max: Some(1_000),
            resident_bytes: 10 << 20,
            memory_bytes: 100 << 20,
        };
        Self {
            process: Mutex::new(Ok(process)),
            wall_jump: Mutex::default(),
            elapsed: Mutex::default(),
            thread: Mutex::default(),
            thread_delay: Mutex::default(),
            start: Instant::now(),
        }
    }
}

impl FakeStats {
    pub fn set(&self, change: impl FnOnce(&mut ProcessStats)) {
        change(self.process.lock().as_mut().unwrap());
    }
}

impl SystemStats for FakeStats {
    fn process(&self) -> io::Result<ProcessStats> {
        Ok((*self.process.lock())?)
    }

    fn clocks(&self) -> Clocks {
        let elapsed = *self.elapsed.lock();
        let wall = Duration::from_secs(1_000_000) + elapsed + *self.wall_jump.lock();
        Clocks { wall, monotonic: self.start + elapsed }
    }

    fn thread(&self, thread: &Path) -> io::Result<ThreadStats> {
        std::thread::sleep(*self.thread_delay.lock());
        (*self.thread.lock()).map_or_else(|| LinuxStats.thread(thread), Ok)
    }
}

/// Checks often, but tolerates delays: printing the backtrace of a panic blocks a thread for a while.
pub fn options() -> Options {
    Options {
        health: HealthOptions {
            probe_interval: Duration::from_millis(10),
            probe_degraded: Duration::from_secs(1),
            probe_failed: Duration::from_secs(2),
            leaderless_degraded: Duration::from_millis(50),
            peer_silent_degraded: Duration::from_millis(20),
            lag_degraded: Duration::from_millis(20),
            fsync_window: Duration::from_millis(20),
            incident_shown: Duration::from_millis(200),
            ..HealthOptions::default()
        },
        handover_timeout: Duration::from_millis(50),
        restart_backoff: Duration::from_millis(1),
        fault_injection: true,
        ..Options::default()
    }
}

/// Replaces a hung actor soon.
pub fn impatient() -> Options {
    let health = HealthOptions {
        probe_degraded: Duration::from_millis(80),
        probe_failed: Duration::from_millis(160),
        ..options().health
    };
    Options { health, ..options() }
}

/// Reports a hung actor soon, but never replaces it.
pub fn tolerant() -> Options {
    let options = impatient();
    let health = HealthOptions { probe_failed: Duration::from_secs(60), ..options.health };
    Options { health, ..options }
}

pub struct TestNode {
    pub fake: Arc<FakeNode>,
    pub system: Arc<System>,
    /// Its thread is that of the test.
    pub worker: WorkerHandle,
}

/// Otherwise the actors of each finished test would go on probing each other, and slow down all later tests.
impl Drop for TestNode {
    fn drop(&mut self) {
        let system = self.system.clone();
        std::thread::spawn(move || actix_rt::Runtime::new().unwrap().block_on(system.shutdown()));
    }
}

impl TestNode {
    /// A node whose consensus has not started yet.
    pub fn starting(options: Options) -> Self {
        // Fails if another test in this process did it before.
        let _ = env_logger::builder().is_test(true).try_init();
        let fake = FakeNode::leading();
        let info =
            NodeInfo { name: "node0".into(), haddr: "h:1".into(), raddr: "r:1".into(), version: "test" };
        let system = Arc::new(System::start(info, options));
        let worker = system.handle().worker();
        Self { fake, system, worker }
    }

    pub async fn start(options: Options) -> Self {
        let node = Self::starting(options);
        node.system.attach_replica(node.fake.clone());
        until("all components are healthy", || async {
            node.worker.status().await.health.components.iter().all(|c| c.reason.is_none())
        })
        .await;
        node
    }

    pub async fn health(&self, component: &str) -> (Health, String) {
        let health = self.worker.status().await.health;
        let component = health.components.into_iter().find(|other| other.name == component).unwrap();
        (component.state, component.reason.unwrap_or_default())
    }

    /// If it times out, it shows what the monitor knew.
    pub async fn until_health(&self, component: &str, wanted: Health) {
        let deadline = Instant::now() + WAIT_MAX;
        while self.health(component).await.0 != wanted {
            if Instant::now() >= deadline {
                let report = self.worker.status().await.health;
                panic!("{component} is not {wanted:?}: {report:#?}\n{:#?}", self.events());
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub async fn restarts(&self, component: &str) -> u64 {
        let status = self.worker.status().await;
        status.health.components.iter().find(|other| other.name == component).unwrap().restarts
    }

    pub fn events(&self) -> Vec<Event> {
        self.worker.events().page(0, usize::MAX).events
    }

    pub fn has_event(&self, component: &str, what: EventKind) -> bool {
        self.events().iter().any(|event| event.component == component && event.what == what)
    }

    pub async fn inject(&self, component: &str, fault: ActorFault) {
        let request = FaultRequest::Actor { component: component.into(), fault };
        self.worker.inject_fault(request).await.unwrap();
    }

    pub async fn write(&self, key: &str) -> Committed {
        self.worker.submit(set(key), within(5_000)).await.unwrap()
    }

    pub async fn pending_writes(&self) -> u64 {
        self.worker.status().await.replication.unwrap_or_default().pending
    }
}

pub fn set(key: &str) -> Command {
    Command::Set { pairs: vec![(self::key(key), Bytes::from_static(b"v"))] }
}

pub fn key(key: &str) -> Key {
    Key::new(key.to_owned()).unwrap()
}

pub fn within(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

pub async fn until<F: Future<Output = bool>>(what: &str, condition: impl Fn() -> F) {
    let deadline = Instant::now() + WAIT_MAX;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(POLL).await;
    }
}
