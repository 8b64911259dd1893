//! Runs client commands against a cluster.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, Write};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{channel, Receiver};
use std::time::Duration;

use rustix::process::{kill_process, Pid, Signal};

use crate::support::{access, eventually, vaultdb, Cluster};

const LIMIT: Duration = Duration::from_secs(90);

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

/// The lines of an export of NDJSON, as the HTTP API lists them.
pub fn without_marks(export: &str) -> String {
    export.replacen(r#","export_start":true"#, "", 1).replacen(r#","export_end":true"#, "", 1)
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

/// A program in the background. Dropping this kills it.
pub struct Running {
    process: Child,
    pub lines: Receiver<String>,
}

impl Running {
    pub fn start(mut command: Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let (output, (sender, lines)) = (BufReader::new(process.stdout.take().unwrap()), channel());
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { process, lines }
    }

    #[track_caller]
    pub fn line(&self) -> String {
        self.lines.recv_timeout(LIMIT).expect("the program prints a line")
    }

    /// Skips lines up to one with this text, and returns that.
    pub fn line_with(&self, text: &str) -> String {
        eventually(text, LIMIT, || {
            let line = self.line();
            if line.contains(text) {
                Ok(line)
            } else {
                Err(line)
            }
        })
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    pub fn while_suspended<T>(&self, act: impl FnOnce() -> T) -> T {
        self.signal(Signal::STOP);
        let result = act();
        self.signal(Signal::CONT);
        result
    }

    pub fn exit_code(&mut self) -> Option<i32> {
        eventually("the program exits", LIMIT, || self.process.try_wait().unwrap().ok_or("it runs".into()))
            .code()
    }

    pub fn terminate(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.exit_code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Runs a client command whose words have no spaces. See [`succeeds`].
#[track_caller]
pub fn output_of(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(succeeds(client(cluster, &[]).args(line.split(' ')))).unwrap().trim_end().to_owned()
}
