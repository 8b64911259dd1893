//! The actions of `vaultdb follow`.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::Value;
use tokio::signal::unix::{signal, SignalKind};
use tokio::time::sleep;
use vaultdb_actors::follow::FollowStatus;
use vaultdb_client::{Cluster, FollowSource, WriteError};
use vaultdb_kv::follow::{Credentials, Phase};
use vaultdb_kv::text::trim;
use vaultdb_kv::units::parse_duration;

use super::report;
use crate::commands::client_args::ClusterArgs;
use crate::commands::etcd_access::EtcdAccess;
use crate::commands::output::{confirm_unless, for_text, remark};
use crate::commands::progress;
use crate::failure::Failure;

/// The node may have to try several URLs of the source.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// One attempt gets a third, which is the longest time that a node allows.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that is behind its leader still reports the phase from before the start.
const OLD_PHASE_MAX: Duration = Duration::from_secs(3);
/// For how long a copy may have a problem and make no progress. The cluster goes on trying afterwards.
const STALL_MAX: Duration = Duration::from_secs(60);
const GOES_ON: &str = "following goes on: see vaultdb follow status, or end it with vaultdb follow stop";
/// As shells report a program that Ctrl-C has ended.
const EXIT_INTERRUPTED: i32 = 130;

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct FollowArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Makes an empty cluster follow a source, and waits for the first copy. Also resumes, or changes URLs and credentials.
    Start {
        /// Client URLs of an etcd, or of the etcd ports of another VaultDB
        #[arg(long, value_name = "URL,...", value_delimiter = ',', required = true)]
        from: Vec<String>,
        /// Also take the tokens, users and roles of the source; needs an admin in both clusters
        #[arg(long)]
        with_credentials: bool,
        #[command(flatten)]
        access: EtcdAccess,
    },
    /// Shows the source, the phase and the lag; this is the default.
    Status,
    /// Catches up, compares all keys with the source, and takes writes. Stop the source's writers first.
    Promote {
        /// Do without the source, because it is lost; its last writes may be missing
        #[arg(long)]
        force: bool,
        /// Do not ask before --force, even on a terminal
        #[arg(long)]
        yes: bool,
        /// Wait until no client has written to the source for longer than this; at most 50s [default: 10s]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "force")]
        writer_period: Option<Duration>,
    },
    /// Stops following. An incomplete first copy is discarded; a complete one stays read-only.
    Stop,
}

impl FollowArgs {
    /// `None` if the usual one is enough.
    pub fn default_timeout(&self) -> Option<Duration> {
        match self.action {
            Some(Action::Start { .. }) => Some(START_TIMEOUT),
            Some(Action::Promote { force: false, .. }) => Some(PROMOTE_TIMEOUT),
            _ => None,
        }
    }

    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let (text, answer) = match self.action.unwrap_or(Action::Status) {
            Action::Start { from, with_credentials, access } => {
                let source = source(&from, &access).map_err(Failure::usage)?;
                let started = match with_credentials {
                    true => cluster.follow().start_with_credentials(&source).await,
                    false => cluster.follow().start(&source).await,
                };
                let answer = wait_for_copy(cluster, started.map_err(explain)?).await?;
                (report::after_start(&for_text(&answer)?), answer)
            }
            Action::Status => {
                let answer = cluster.follow().status().await?;
                (report::describe(&for_text(&answer)?), answer)
            }
            Action::Promote { force, yes, writer_period } => {
                let answer = promote(cluster, force, yes, writer_period).await?;
                (report::describe_promotion(&for_text(&answer)?), answer)
            }
            Action::Stop => {
                let answer = cluster.follow().stop().await.map_err(explain)?;
                (report::after_stop(&for_text(&answer)?), answer)
            }
        };
        self.cluster.output.print_painted(&text, &answer)
    }
}

/// The node checks the rest. No error quotes a URL, which may have a password.
fn source(urls: &[String], access: &EtcdAccess) -> Result<FollowSource, String> {
    let from: Vec<String> = urls.iter().map(|url| trim(url).to_owned()).collect();
    if from.iter().any(|url| url.contains('@')) {
        return Err("flag --from: a URL must not have a user or a password: give --etcd-user".into());
    }
    if !access.is_tls() && from.iter().any(|url| url.starts_with("https://")) {
        return Err("flag --from: for https, give --etcd-ca".into());
    }
    let Credentials { ca, cert, key, user, password } = access.credentials()?;
    Ok(FollowSource { from, ca, cert, key, user, password })
}

async fn promote(
    cluster: &Cluster,
    force: bool,
    yes: bool,
    writer_period: Option<Duration>,
) -> Result<Value, Failure> {
    let action = "promote without the source, which must never take writes again";
    confirm_unless(yes || !force, action)?;
    let _progress = progress::of_time("promoting");
    let promoted = match writer_period {
        Some(period) => cluster.follow().promote_after(period).await,
        None => cluster.follow().promote(force).await,
    };
    promoted.map_err(|error| match &error {
        WriteError::NotApplied(cause) if cause.code() == Some("bad_source") => {
            Failure::Other(format!("{error}. If the source is lost for good, give --force"))
        }
        _ => explain(error),
    })
}

fn explain(error: WriteError) -> Failure {
    match error {
        WriteError::Unknown(_) => Failure::Other(format!("{error}. See vaultdb follow status")),
        error => error.into(),
    }
}

/// Shows the progress of the first copy. If the wait ends early, the message says that following goes on, or why it does not.
/// Takes and returns the JSON of `GET /v1/follow`.
async fn wait_for_copy(cluster: &Cluster, started: Value) -> Result<Value, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())
        .map_err(|error| Failure::Other(format!("cannot listen for signals: {error}; {GOES_ON}")))?;
    tokio::select! {
        copied = poll(cluster, started) => return copied,
        _ = interrupt.recv() => {}
    }
    remark(&format!("interrupted, but {GOES_ON}"));
    Err(Failure::Exit(EXIT_INTERRUPTED))
}

async fn poll(cluster: &Cluster, mut answer: Value) -> Result<Value, Failure> {
    let bar = progress::of_keys("copying");
    let (mut copied_keys, mut last_progress) = (None, Instant::now());
    loop {
        let status: FollowStatus = for_text(&answer)?;
        let is_copying = status.phase == Phase::Copying;
        if status.phase == Phase::Following && status.credentials.as_ref().is_none_or(|it| it.taken) {
            return Ok(answer);
        }
        if is_copying && (status.problem.is_none() || status.copied_keys != copied_keys) {
            (copied_keys, last_progress) = (status.copied_keys, Instant::now());
        }
        if let Some(reason) = reason_to_give_up(&status, last_progress.elapsed()) {
            return Err(Failure::Other(reason));
        }
        if let Some(total) = status.source_keys.filter(|total| bar.length() != Some(*total)) {
            progress::set_total(&bar, total);
        }
        bar.set_position(copied_keys.unwrap_or(0));
        sleep(POLL_INTERVAL).await;
        let polled = cluster.follow().status().await;
        answer = polled.map_err(|error| Failure::Other(format!("{error}; {GOES_ON}")))?;
    }
}

/// `stalled`: the time since the copy was last seen to be well.
fn reason_to_give_up(status: &FollowStatus, stalled: Duration) -> Option<String> {
    let problem = status.problem.as_deref().unwrap_or("see vaultdb follow status");
    match status.phase {
        Phase::Copying | Phase::Following if stalled >= STALL_MAX => {
            Some(format!("the copy makes no progress: {problem}; {GOES_ON}"))
        }
        Phase::Halted if stalled >= OLD_PHASE_MAX => Some(format!("following has halted: {problem}")),
        Phase::None | Phase::Stopped if stalled >= OLD_PHASE_MAX => {
            Some("following has ended: somebody has stopped it, or promoted the cluster".into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_lasting_state_ends_the_wait() {
        for (phase, limit, named) in [
            ("copying", STALL_MAX, "no progress: a key is too large; following goes on"),
            ("halted", OLD_PHASE_MAX, "halted: a key is too large"),
            ("stopped", OLD_PHASE_MAX, "has ended"),
            ("none", OLD_PHASE_MAX, "has ended"),
        ] {
            let status =
                json!({"phase": phase, "source": [], "revision": 1, "problem": "a key is too large"});
            let status: FollowStatus = for_text(&status).expect("a status");
            assert_eq!(reason_to_give_up(&status, limit - POLL_INTERVAL), None);
            assert!(
                reason_to_give_up(&status, limit).is_some_and(|reason| reason.contains(named)),
                "{phase}"
            );
        }
    }
}
