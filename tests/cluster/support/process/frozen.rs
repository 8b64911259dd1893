//! Starts clusters from the data that earlier releases wrote, in `tests/releases/`.

use std::fs;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::net::{bind, socket_with, sockopt, AddressFamily, SocketFlags, SocketType};
use serde_json::Value;

use crate::support::commands::succeeds;
use crate::support::{Cluster, Plan};

/// The age identity that decrypts the archives of the tests.
pub const KEY_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/archive.key");

/// Replicas are compared often, and nodes start quickly.
const SETTINGS: [(&str, &str); 3] = [
    ("VAULTDB_CONSISTENCY_CHECK_INTERVAL_MS", "100"),
    ("VAULTDB_WAL_SEGMENT_BYTES", "64KiB"),
    ("VAULTDB_BALLAST_BYTES", "0"),
];

/// The versions in `scripts/releases.txt`.
pub fn releases() -> impl Iterator<Item = &'static str> {
    let lines =
        include_str!("../../../../scripts/releases.txt").lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split_once(' ').expect("a version and a commit").0)
}

pub fn releases_since(first: &'static str) -> impl Iterator<Item = &'static str> {
    assert!(releases().any(|release| release == first), "{first} is no release");
    releases().skip_while(move |release| *release != first)
}

/// Later releases may add fields.
#[track_caller]
pub fn assert_same(what: &str, found: &[Value], expected: &[Value]) {
    assert_eq!(found.len(), expected.len(), "{what}: {found:?}");
    for (found, expected) in found.iter().zip(expected) {
        let is_same = expected.as_object().unwrap().iter().all(|(name, value)| found[name] == *value);
        assert!(is_same, "{what}: {found} is not {expected}");
    }
}

pub struct Frozen {
    pub release: String,
    /// What the release itself reported.
    pub expected: Value,
    /// Without an extension.
    path: PathBuf,
    _reserved: Vec<OwnedFd>,
}

impl Frozen {
    /// `name` is that of a `.tar.gz` file of the release, such as `node`.
    pub fn of(release: &str, name: &str) -> Self {
        eprintln!("the {name} of release {release}");
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(release).join(name);
        let text = fs::read(path.with_extension("json")).unwrap_or_else(|error| {
            panic!("{}.json: {error}: run scripts/freeze_data.py {release}", path.display())
        });
        let expected: Value = serde_json::from_slice(&text).expect("JSON");
        let addresses = expected["addresses"].as_array().expect("a list");
        let _reserved = addresses.iter().map(|address| reserve(address.as_str().expect("text"))).collect();
        Self { release: release.into(), expected, path, _reserved }
    }

    /// Empty if the release did not have such things.
    pub fn list(&self, field: &str) -> &[Value] {
        self.expected[field].as_array().map_or(&[], Vec::as_slice)
    }

    pub fn file(&self, extension: &str) -> String {
        self.path.with_extension(extension).display().to_string()
    }

    /// Stopped nodes without data, on new ports. There is one more than the data has, which can join.
    pub fn prepare(&self) -> Cluster {
        let env = SETTINGS.map(|(name, value)| (name, value.to_owned())).to_vec();
        let secure = !self.list("tokens").is_empty() || self.expected["secure"] == true;
        let etcd = !self.list("users").is_empty();
        Cluster::prepare(&Plan { secure, etcd, env, ..Plan::nodes(self.list("members").len() + 1) })
    }

    /// Creates the data directories of the nodes in `dir`.
    pub fn unpack(&self, dir: &Path) {
        let archive = self.file("tar.gz");
        succeeds(Command::new("tar").args(["--no-same-owner", "-xmzf"]).arg(archive).arg("-C").arg(dir));
    }
}

/// Nodes call the addresses in their data until they know the new ones. This socket does not listen, so it refuses them, and it cannot
/// be bound if another program listens there. Tests that run at the same time share the address.
fn reserve(address: &str) -> OwnedFd {
    let socket =
        socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).expect("a socket");
    sockopt::set_socket_reuseport(&socket, true).expect("Linux has this option");
    // Closed connections of an earlier cluster in etcd's place may still have the address.
    sockopt::set_socket_reuseaddr(&socket, true).expect("every system has this option");
    let address: SocketAddr = address.parse().expect("an address");
    bind(&socket, &address).unwrap_or_else(|error| panic!("cannot reserve {address}: {error}"));
    socket
}
