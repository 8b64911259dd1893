//! `vaultdb lock`: runs a command while it holds a lock.
//!
//! Invariant: the command is killed before the lease can expire. Times count from when the last successful keepalive was sent.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs;
use std::process;
use std::time::Duration;

use clap::Args;
use tokio::task::{spawn_blocking, JoinHandle};
use tokio::time::{sleep, sleep_until, timeout_at, Instant};
use vaultdb_client::{Cluster, Expiry, Lock, RequestError, WatchOptions};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::Key;

use crate::commands::client_args::ClusterArgs;
use crate::commands::data::keys::key_parser;
use crate::commands::output::{remark, show_key};
use crate::commands::programs::stopping::{Policy, Stop};
use crate::commands::programs::supervisor::{exit_with, to_command, Outcome, Supervisor};
use crate::failure::{Failure, EXIT_NOT_FOUND};

/// These three times are fractions of the TTL. The last tenth is a margin for slow clocks and late timers.
const RENEW_AT: f64 = 0.2;
const TERMINATE_AT: f64 = 0.7;
const KILL_AT: f64 = 0.9;
/// SIGKILL follows SIGTERM after at most this time. It is short, because the next holder may already run if the lock was taken away.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// As in timeout(1), these are codes that commands rarely use.
const EXIT_LOCKED: i32 = 124;
const EXIT_LOST: i32 = 125;

const AFTER_HELP: &str = "\
The command gets the environment variables VAULT_FENCE (the fencing token) and VAULT_LEASE. If the lock
is lost or cannot be renewed, the command and its children get SIGTERM, then SIGKILL.

The exit code is that of the command, or 124 if --wait has passed, 125 if the lock was lost, and 127 if
the command cannot be started.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct LockArgs {
    /// The name of the lock
    #[arg(value_parser = key_parser())]
    name: Key,
    /// For how long the lock stays taken if this process dies
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "30s")]
    ttl: Duration,
    /// Give up if the lock is still taken after this time; 0s only tries [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// The time between SIGTERM and SIGKILL [default: no limit for the command, and then 10s for its remaining processes]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    grace: Option<Duration>,
    /// What others see as the holder [default: host and process id]. Without TEXT and a command, print the holder
    #[arg(long, value_name = "TEXT")]
    holder: Option<Option<String>>,
    /// The program and its arguments
    #[arg(last = true, required_unless_present = "holder")]
    command: Vec<OsString>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl LockArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let text = match (&self.holder, &self.command[..]) {
            (Some(None), []) => return self.print_holder(cluster).await,
            (Some(Some(text)), [_, ..]) => text.clone(),
            (Some(_), _) => {
                return Err(Failure::usage("give --holder TEXT with a command, or --holder without both"))
            }
            (None, _) => {
                let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
                format!("{}, pid {}", host.trim(), process::id())
            }
        };
        let lock = self.acquire(cluster, &text).await?;
        let holder = Holder { args: &self, cluster, lock, renewed: Cell::new(Instant::now()) };
        let result = holder.run_command().await;
        if let Err(error) = cluster.revoke_lease(lock.lease).await {
            remark(&format!("the lock may stay taken until its lease expires: {error}"));
        }
        result
    }

    async fn print_holder(&self, cluster: &Cluster) -> Result<(), Failure> {
        let name = self.name.as_bytes();
        let Some(found) = cluster.lock_holder(name).await? else {
            remark(&format!("nobody holds the lock {}", show_key(name)));
            return Err(Failure::Exit(EXIT_NOT_FOUND));
        };
        self.cluster.output.print(&found.holder, &found)
    }

    async fn acquire(&self, cluster: &Cluster, holder: &str) -> Result<Lock, Failure> {
        let name = self.name.as_bytes();
        let started = Instant::now();
        let remaining = || self.wait.unwrap_or(Duration::MAX).saturating_sub(started.elapsed());
        loop {
            if let Some(lock) = cluster.lock(name, holder, Expiry::Ttl(self.ttl), remaining()).await? {
                return Ok(lock);
            }
            if remaining().is_zero() {
                remark(&format!(
                    "the lock {} is taken: give a longer --wait, or --holder in place of the command to see who holds it",
                    show_key(name)
                ));
                return Err(Failure::Exit(EXIT_LOCKED));
            }
        }
    }
}

struct Holder<'a> {
    args: &'a LockArgs,
    cluster: &'a Cluster,
    lock: Lock,
    renewed: Cell<Instant>,
}

impl Holder<'_> {
    async fn run_command(&self) -> Result<(), Failure> {
        // From here on, a signal releases the lock instead of leaving it to its TTL.
        let mut supervisor = Supervisor::new(Policy::Job { grace: self.args.grace })?;
        // Nothing tells how old the response to the lock request is.
        if let Err(reason) = supervisor.between_runs(async { Ok(self.renew().await) }).await? {
            remark(&self.describe_loss(&reason));
            return Err(Failure::Exit(EXIT_LOST));
        }
        let mut command = to_command(&self.args.command);
        // The names do not begin with `VAULTDB_`, because such variables are settings.
        command.env("VAULT_FENCE", self.lock.fence.to_string());
        let program = supervisor.start(&mut command, None, "VAULT_LEASE", &self.lock.lease.to_string())?;
        match program.supervise(self.hold()).await {
            Outcome::Exited(code) => exit_with(code),
            Outcome::Interrupted(report) => {
                // The process must not exit before the loss is printed.
                let _ = report.await;
                Err(Failure::Exit(EXIT_LOST))
            }
        }
    }

    /// Renews the lock until it is lost. Returns how the command must stop, and the task that reports the loss.
    async fn hold(&self) -> (Stop, JoinHandle<()>) {
        let reason = tokio::select! {
            biased;
            reason = self.keep_renewing() => reason,
            reason = self.key_lost() => reason,
        };
        let deadline = self.time(KILL_AT).min(Instant::now() + STOP_TIME_MAX);
        // The report cannot wait for the job of another user to end, and the signals cannot wait for a full pipe.
        let loss = self.describe_loss(&reason);
        let report = spawn_blocking(move || remark(&loss));
        (Stop::By(deadline), report)
    }

    fn describe_loss(&self, reason: &str) -> String {
        format!("lost the lock {}: {reason}", show_key(self.args.name.as_bytes()))
    }

    /// Returns the time at which this fraction of the TTL has passed since the last renewal.
    fn time(&self, fraction: f64) -> Instant {
        self.renewed.get() + self.args.ttl.mul_f64(fraction)
    }

    async fn keep_renewing(&self) -> String {
        loop {
            sleep_until(self.time(RENEW_AT)).await;
            if let Err(reason) = self.renew().await {
                return reason;
            }
        }
    }

    async fn renew(&self) -> Result<(), String> {
        let deadline = self.time(TERMINATE_AT);
        let mut cause = "no response".to_owned();
        while Instant::now() < deadline {
            let sent = Instant::now();
            match timeout_at(deadline, self.cluster.keep_alive(self.lock.lease)).await {
                Ok(Ok(Some(_))) if Instant::now() < deadline => {
                    self.renewed.set(sent);
                    return Ok(());
                }
                Ok(Ok(None)) => return Err("its lease has ended".into()),
                Ok(Err(error)) => cause = error.to_string(),
                _ => break,
            }
            sleep_until(deadline.min(sent + RETRY_PAUSE)).await;
        }
        Err(format!("its lease was not renewed in time: {cause}"))
    }

    /// If the cluster stays unreachable, the renewals fail too, which ends these retries. A holder who may no longer read its key
    /// would not notice that it is deleted, so it gives up, unless its rights return soon.
    async fn key_lost(&self) -> String {
        let mut forbidden_since = None;
        while let Err(error) = self.watch_key(&mut forbidden_since).await {
            if error.code() == Some("forbidden") {
                let since = forbidden_since.get_or_insert_with(Instant::now);
                // The rights get as much time to return as a renewal gets to succeed.
                if since.elapsed() >= self.args.ttl.mul_f64(TERMINATE_AT - RENEW_AT) {
                    return format!("its key can no longer be read: {error}");
                }
            }
            // The cluster may have withdrawn, which ends its leases. The next regular renewal could be far off.
            if error.code() == Some("wrong_cluster")
                && let Err(reason) = self.renew().await
            {
                return reason;
            }
            sleep(RETRY_PAUSE).await;
        }
        "its key was deleted".into()
    }

    /// Returns once the key of the lock is gone. The watch begins before the read, so no delete falls between them.
    async fn watch_key(&self, forbidden_since: &mut Option<Instant>) -> Result<(), RequestError> {
        let key = [self.args.name.as_bytes(), format!("/{}", self.lock.lease).as_bytes()].concat();
        let mut watch = self.cluster.watch_key(&key, WatchOptions::default()).await?;
        *forbidden_since = None;
        while self.cluster.get(&key).await?.is_some_and(|found| found.created == self.lock.fence) {
            watch.next().await?;
        }
        Ok(())
    }
}
