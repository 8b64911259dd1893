//! An S3 server on loopback: SeaweedFS, which `scripts/seaweedfs-release.sh` installs.
//!
//! Its gateway is a process of its own, because that restarts in a second, and the whole server in fifteen.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::{json, Value};
use tempfile::TempDir;

use crate::support::http::{self, Request};
use crate::support::ports;
use crate::support::wait::{eventually, skip};

pub const BUCKET: &str = "backups";
pub(super) const KEY_ID: &str = "test-key-id";
pub(super) const SECRET_KEY: &str = "test-secret-key";
pub(super) const START_LIMIT: Duration = Duration::from_secs(60);
const LISTED_MAX: usize = 100_000;
const LOG_TAIL_LINES: usize = 20;

/// A program that is killed when this is dropped.
pub(super) struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // These fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The two ports of a part of the server.
#[derive(Clone, Copy)]
struct Part {
    name: &'static str,
    http: u16,
    grpc: u16,
}

impl Part {
    fn new(name: &'static str) -> Self {
        Self { name, http: ports::free(), grpc: ports::free() }
    }

    fn flags(self) -> [String; 2] {
        [format!("-{}.port={}", self.name, self.http), format!("-{}.port.grpc={}", self.name, self.grpc)]
    }
}

pub struct SeaweedFs {
    program: &'static Path,
    gateway: Option<Running>,
    store: Option<Running>,
    master: Part,
    volume: Part,
    filer: Part,
    s3: Part,
    dir: TempDir,
}

/// Runs the script that installs a program, and returns its path.
pub(super) fn install(script: &str, program: &str) -> Result<PathBuf, String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(script);
    let output = Command::new(script).stdin(Stdio::null()).output().unwrap();
    let last = |bytes| String::from_utf8_lossy(bytes).lines().last().unwrap_or_default().to_owned();
    match output.status.success() {
        true => Ok(Path::new(&last(&output.stdout)).join(program)),
        false => Err(last(&output.stderr)),
    }
}

/// With these, a node or a command uses the server on this port and looks for no other.
pub(super) fn variables(port: u16) -> Vec<(&'static str, String)> {
    vec![
        ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}")),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_ACCESS_KEY_ID", KEY_ID.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
    ]
}

fn program() -> Result<&'static Path, &'static str> {
    static PROGRAM: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    PROGRAM.get_or_init(|| install("seaweedfs-release.sh", "weed")).as_deref().map_err(String::as_str)
}

impl SeaweedFs {
    /// Starts a server that has [`BUCKET`]. `None`: it cannot be installed, and the test is reported as skipped.
    ///
    /// Call it before the test starts a cluster, so that another test can run meanwhile.
    pub fn start() -> Option<Self> {
        let program = program().map_err(|why| skip("a test with an S3 server", why)).ok()?;
        let dir = tempfile::Builder::new().prefix("vaultdb-s3-").tempdir().unwrap();
        let [master, volume, filer, s3] = ["master", "volume", "filer", "s3"].map(Part::new);
        let mut server = Self { program, gateway: None, store: None, master, volume, filer, s3, dir };
        // Not `Admin`: for such keys, SeaweedFS creates a missing bucket at the first upload, and S3 does not.
        let credentials = [json!({"accessKey": KEY_ID, "secretKey": SECRET_KEY})];
        let user = json!({"name": "test", "credentials": credentials, "actions": ["Read", "Write", "List"]});
        fs::write(server.dir.path().join("s3.json"), json!({"identities": [user]}).to_string()).unwrap();
        server.start_store();
        server.create_bucket(BUCKET);
        server.start_gateway();
        // In its first 15 s, the store accepts one upload and delays the others.
        for _ in 0..2 {
            wait_for_status(filer.http, &Request::put("/warm-up", "bytes").limit(START_LIMIT), 201);
        }
        Some(server)
    }

    /// Without the user's environment and settings, which could name a proxy or another server.
    fn command(&self, name: &str) -> Command {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log")).unwrap();
        let mut command = Command::new(self.program);
        command.env_clear().env("HOME", self.dir.path()).current_dir(self.dir.path());
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        command.args(["-logtostderr", name, "-ip.bind=127.0.0.1"]);
        command
    }

    fn start_store(&mut self) {
        let mut command = self.command("server");
        command.args(["-ip=127.0.0.1", "-master.peers=none", "-master.telemetry=false"]);
        command.args(["-dir=.", "-volume.max=32", "-volume.minFreeSpace=1MiB"]);
        command.args(["-filer", "-filer.localSocket=filer.sock"]);
        command.args([self.master, self.volume, self.filer].into_iter().flat_map(Part::flags));
        self.store = Some(Running(command.spawn().unwrap()));
    }

    pub fn create_bucket(&self, name: &str) {
        wait_for_status(self.filer.http, &Request::new("POST", format!("/buckets/{name}/")), 201);
    }

    pub fn start_gateway(&mut self) {
        let mut command = self.command("s3");
        command.args(["-config=s3.json", "-iam=false", "-port.iceberg=0", "-localSocket=s3.sock"]);
        command.arg(format!("-filer=127.0.0.1:{}.{}", self.filer.http, self.filer.grpc));
        command.args([format!("-port={}", self.s3.http), format!("-port.grpc={}", self.s3.grpc)]);
        self.gateway = Some(Running(command.spawn().unwrap()));
        wait_for_status(self.s3.http, &Request::get("/healthz"), 200);
    }

    /// Requests in flight are cut off, and new connections are refused.
    pub fn kill_gateway(&mut self) {
        self.gateway = None;
    }

    /// The gateway also listens here, for programs in another network namespace.
    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("s3.sock")
    }

    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    pub fn variables(&self) -> Vec<(&'static str, String)> {
        variables(self.s3.http)
    }

    /// What the store itself knows of each object below a prefix of [`BUCKET`]: `FullPath`, `FileSize`, `Extended`.
    pub fn objects(&self, prefix: &str) -> Vec<Value> {
        let (mut folders, mut objects) = (vec![format!("/buckets/{BUCKET}/{prefix}")], Vec::new());
        while let Some(folder) = folders.pop() {
            let request = Request::get(format!("{folder}/?limit={LISTED_MAX}"));
            let answer = http::send(self.filer.http, &request.header("Accept", "application/json")).unwrap();
            if answer.status == 404 {
                continue;
            }
            for entry in answer.json()["Entries"].as_array().into_iter().flatten() {
                // The highest bit of a mode marks a directory in Go.
                match entry["Mode"].as_u64().unwrap() >> 31 {
                    0 => objects.push(entry.clone()),
                    _ => folders.push(entry["FullPath"].as_str().unwrap().to_owned()),
                }
            }
        }
        objects
    }

    /// The bytes of one of [`Self::objects`].
    pub fn read(&self, object: &Value) -> Vec<u8> {
        let answer =
            http::send(self.filer.http, &Request::get(object["FullPath"].as_str().unwrap())).unwrap();
        assert_eq!(answer.status, 200, "{object}");
        answer.body
    }
}

fn wait_for_status(port: u16, request: &Request, status: u16) {
    eventually(&format!("SeaweedFS answers {}", request.target), START_LIMIT, || {
        let answer = http::send(port, request).map_err(|failure| failure.to_string())?;
        (answer.status == status).then_some(()).ok_or_else(|| format!("{} {}", answer.status, answer.text()))
    });
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        (self.gateway, self.store) = (None, None);
        // No flag moves these sockets.
        for Part { name, grpc, .. } in [self.master, self.volume, self.filer, self.s3] {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{name}-grpc-{grpc}.sock"));
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
            eprintln!("---- SeaweedFS (tail of its log)\n{}", tail.join("\n"));
        }
    }
}
