//! A second S3 server on loopback: `rclone serve s3`, which `scripts/rclone-release.sh` installs. Its objects are plain files.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::seaweedfs::{install, variables, Running, BUCKET, KEY_ID, SECRET_KEY, START_LIMIT};
use crate::support::ports;
use crate::support::wait::{eventually, skip};

pub struct Rclone {
    _server: Running,
    port: u16,
    dir: TempDir,
}

impl Rclone {
    /// Starts a server that has [`BUCKET`]. `None`: it cannot be installed, and the test is reported as skipped.
    pub fn start() -> Option<Self> {
        let program =
            install("rclone-release.sh", "rclone").map_err(|why| skip("a test with rclone", &why)).ok()?;
        let (dir, port) = (tempfile::tempdir().unwrap(), ports::free());
        fs::create_dir_all(dir.path().join("buckets").join(BUCKET)).unwrap();
        let mut command = Command::new(program);
        command.env_clear().env("HOME", dir.path()).current_dir(dir.path()).stdin(Stdio::null());
        // The cache time is short, because tests also write to the directory directly.
        // With a time of 0, rclone clears its cache in a busy loop, which delays all requests.
        command.args(["serve", "s3", "buckets", "--quiet", "--dir-cache-time=10ms"]);
        command.args([format!("--addr=127.0.0.1:{port}"), format!("--auth-key={KEY_ID},{SECRET_KEY}")]);
        let server = Running(command.spawn().unwrap());
        eventually("rclone listens", START_LIMIT, || {
            TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string())
        });
        Some(Self { _server: server, port, dir })
    }

    pub fn variables(&self) -> Vec<(&'static str, String)> {
        variables(self.port)
    }

    pub fn bucket(&self) -> PathBuf {
        self.dir.path().join("buckets").join(BUCKET)
    }
}
