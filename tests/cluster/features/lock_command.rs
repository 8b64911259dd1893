//! `vaultdb lock` runs its command only while it holds the lock.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{kill_process, Pid, Signal};

use crate::support::commands::{client, fails, input, succeeds};
use crate::support::{eventually, Cluster, Plan, Request};

const LIMIT: Duration = Duration::from_secs(60);
/// Exits with 7 at SIGTERM, and has a child that ignores it.
const JOB: &str = r#"trap '' TERM; sleep 300 & trap 'exit 7' TERM; echo "$! $VAULT_LEASE"; wait"#;

/// A `vaultdb lock` whose command has started.
struct Job {
    process: Child,
    grandchild: String,
    lease: String,
}

impl Job {
    fn start(cluster: &Cluster, args: &[&str], script: &str) -> Self {
        Self::spawn(&mut lock(cluster, args, script))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (grandchild, lease) = line.split_once(' ').unwrap();
        Self { process, grandchild: grandchild.into(), lease: lease.into() }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    fn is_working(&self) -> bool {
        // It is empty for a zombie.
        fs::read(format!("/proc/{}/cmdline", self.grandchild)).is_ok_and(|line| !line.is_empty())
    }

    fn exit_code(mut self) -> Option<i32> {
        eventually("all processes exit", LIMIT, || {
            self.process.try_wait().unwrap().filter(|_| !self.is_working()).ok_or("one runs".into())
        })
        .code()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn lock(cluster: &Cluster, args: &[&str], script: &str) -> Command {
    let mut command = client(cluster, &["lock"]);
    command.args(args).args(["--grace", "3s", "--", "sh", "-c", script]);
    command
}

#[test]
fn the_command_runs_as_it_would_without_the_lock() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    // Each run also shows that the one before has released the lock.
    let run = |script| lock(&cluster, &["job", "--wait", "0s"], script);
    fails(&mut run("echo oh >&2; exit 42"), 42, &["oh"]);
    fails(&mut run("kill -KILL $$"), 137, &[]);
    fails(&mut client(&cluster, &["lock", "job", "--", "/no/such"]), 127, &["cannot start /no/such"]);
    assert_eq!(succeeds(run("cat").stdin(input("text"))), b"text");
    assert_eq!(succeeds(&mut run("umask")), succeeds(Command::new("sh").args(["-c", "umask"])));
}

#[test]
fn no_process_outlives_the_lock() {
    let cluster = Cluster::start(1);
    // No keepalive is due that would notice the loss.
    let start = || Job::start(&cluster, &["job", "--ttl", "1h", "--wait", "0s"], JOB);
    let job = start();
    fails(
        &mut lock(&cluster, &["job", "--wait", "100ms"], "true"),
        124,
        &["is taken", "--holder in place of the command"],
    );
    job.signal(Signal::TERM);
    assert_eq!(job.exit_code(), Some(7));
    for route in ["/v1/kv/job", "/v1/leases"] {
        let job = start();
        assert_eq!(cluster.ask(0, &Request::delete(format!("{route}/{}", job.lease))).status, 200);
        assert_eq!(job.exit_code(), Some(125), "{route}");
    }
    let job = start();
    job.signal(Signal::KILL);
    assert_eq!(job.exit_code(), None);
}

#[test]
fn no_process_outlives_a_holder_that_is_killed_while_it_starts_the_command() {
    let cluster = Cluster::start(1);
    let job = Job::spawn(lock(&cluster, &["job"], JOB).env("VAULT_FAILPOINT", "group-unannounced:1"));
    job.signal(Signal::KILL);
    assert_eq!(job.exit_code(), None);
}

#[test]
fn a_holder_who_loses_the_right_to_its_key_loses_the_lock() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    succeeds(client(&cluster, &["user", "add", "ada"]).stdin(input("secret")));
    succeeds(&mut client(&cluster, &["user", "grant", "ada", "root"]));
    let args = ["job", "--ttl", "5s", "--user", "ada", "--password-file", "-"];
    let job = Job::spawn(lock(&cluster, &args, JOB).stdin(input("secret")));
    succeeds(&mut client(&cluster, &["user", "revoke", "ada", "root"]));
    assert_eq!(job.exit_code(), Some(125));
}

#[test]
fn only_a_holder_that_can_fail_over_keeps_its_lock() {
    let mut cluster = Cluster::start(3);
    let (leader, ttl) = (cluster.leader(), "8s");
    let endpoints = [0, 1, 2].map(|step| cluster.join_flag((leader + step) % 3));
    let survivor = Job::start(&cluster, &["other", "--ttl", ttl, "--endpoints", &endpoints.join(",")], JOB);
    let stubborn = JOB.replace("exit 7", "");
    let stranded = Job::start(
        &cluster,
        &["job", "--ttl", ttl, "--endpoints", &endpoints[0], "--timeout", "1s"],
        &stubborn,
    );
    cluster.kill9(leader);

    let next = Job::start(&cluster, &["job"], JOB);
    assert!(!stranded.is_working() && survivor.is_working());
    assert_eq!(stranded.exit_code(), Some(125));
    for job in [survivor, next] {
        job.signal(Signal::TERM);
        assert_eq!(job.exit_code(), Some(7));
    }
}
