//! Runs client commands against a cluster.

use std::ffi::OsString;
use std::fs::File;
use std::io::{Seek, Write};
use std::process::{Command, Output};

use crate::support::{access, vaultdb, Cluster};

/// The variables with which a client reaches all nodes, as an admin.
pub fn variables(cluster: &Cluster) -> Vec<(&'static str, OsString)> {
    let endpoints: Vec<String> = cluster.ports().iter().map(|port| format!("localhost:{port}")).collect();
    let mut variables = vec![("VAULTDB_ENDPOINTS", endpoints.join(",").into())];
    if let Some(access) = access::of_port(cluster.port(0)) {
        variables.push(("VAULTDB_TLS_CA", cluster.nodes[0].data.join("ca.pem").into()));
        variables.push(("VAULTDB_TOKEN", access.token.into()));
    }
    variables
}

pub fn client(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = vaultdb();
    command.args(args).envs(variables(cluster));
    command
}

/// For standard input.
pub fn input(bytes: impl AsRef<[u8]>) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes.as_ref()).unwrap();
    file.rewind().unwrap();
    file
}

/// Expects exit code 0 and nothing on standard error. Returns standard output.
#[track_caller]
pub fn succeeds(command: &mut Command) -> Vec<u8> {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success() && stderr.is_empty(), "{status}: {}", String::from_utf8_lossy(&stderr));
    stdout
}

/// Expects this exit code, and each of `named` on standard error.
#[track_caller]
pub fn fails(command: &mut Command, code: i32, named: &[&str]) {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(named.iter().all(|name| stderr.contains(name)), "{named:?} are not in: {stderr}");
}
