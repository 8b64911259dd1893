//! Keeps the tokens, users and roles equal to those of the source, in a cluster that was told to take them.
//!
//! This task has a connection of its own, so a revocation also arrives while the keys are held up.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vaultdb_consensus::tasks::spawn_blocking;
use vaultdb_kv::follow::{
    CredentialChange, CredentialPlan, CredentialReport, FollowOutcome, FollowStep, Source, TakenCredentials,
    CREDENTIAL_CHANGES_MAX,
};
use vaultdb_kv::{Consistency, ReadError, Tokens};

use super::connection::Connection;
use super::failure::Failure;
use super::session::Session;
use super::standby::{Standby, STEP_TIMEOUT};
use crate::source::interface::SourceCredentials;

/// Each question is a line in the audit log of a VaultDB, and a log entry in an etcd.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Credentials are taken only after the first copy, because a stop before it leaves an empty cluster.
const COPY_POLL: Duration = Duration::from_millis(100);
/// For all credentials. An etcd needs a call for each user and role.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// The leader and a promotion may take them at the same time.
const ATTEMPTS_MAX: usize = 3;
/// In one sentence of a report.
const NAMES_MAX: usize = 50;

/// The state after which nothing was left to do.
struct Settled {
    source_version: Option<u64>,
    local: Arc<Tokens>,
}

/// The leader's part.
pub(super) async fn keep_equal(session: Session<'_>) -> Infallible {
    let Session { standby, source, .. } = session;
    if standby.replica.store().follow().taken().is_none() {
        // This never returns.
        pending().await
    }
    while standby.replica.store().follow().check_readable().is_err() {
        sleep(COPY_POLL).await;
    }
    let turn = Cell::new(0);
    loop {
        let failure = match standby.dial(source, &turn).await {
            Ok(connection) => poll(&session, &connection).await,
            Err(failure) => failure,
        };
        // One lost connection is no problem: members of the source restart.
        if session.failures.replace(session.failures.get().saturating_add(1)) > 0
            && let Err(unreported) = note_problem(&session, &failure).await
        {
            log::debug!("cannot report a failure of taking credentials: {unreported}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Before a start: whether the source hands them out.
pub(super) async fn check_readable(standby: &Standby, source: &Source) -> Result<(), Failure> {
    let connection = standby.dial(source, &Cell::new(0)).await?;
    connection.call(READ_TIMEOUT, connection.client.credentials(None)).await.map(drop)
}

/// Before a promotion.
pub(super) async fn take_latest(session: &Session<'_>) -> Result<(), Failure> {
    let connection = session.standby.dial(session.source, &Cell::new(0)).await?;
    take(session, &connection, &mut None).await
}

async fn poll(session: &Session<'_>, connection: &Connection) -> Failure {
    let mut settled = None;
    loop {
        if let Err(failure) = take(session, connection, &mut settled).await {
            return failure;
        }
        session.failures.set(0);
        sleep(POLL_INTERVAL).await;
    }
}

async fn take(
    session: &Session<'_>,
    connection: &Connection,
    settled: &mut Option<Settled>,
) -> Result<(), Failure> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt(session, connection, settled).await {
            Err(Failure::NotApplied(FollowOutcome::Stale)) => {}
            done => return done,
        }
    }
    attempt(session, connection, settled).await
}

async fn attempt(
    session: &Session<'_>,
    connection: &Connection,
    settled: &mut Option<Settled>,
) -> Result<(), Failure> {
    let Standby { replica, state, .. } = session.standby;
    replica.read_barrier(Consistency::Linearizable.into(), Instant::now() + STEP_TIMEOUT).await?;
    // Before the source is asked: if a later answer is applied first, this one is stale.
    let taken = current(session)?;
    let local = replica.tokens();
    let unchanged = settled.as_ref().filter(|settled| Arc::ptr_eq(&settled.local, &local));
    let asked = connection.client.credentials(unchanged.and_then(|settled| settled.source_version));
    let Some(source) = connection.call(READ_TIMEOUT, asked).await? else { return Ok(()) };
    let needed = source.all.version_needed();
    if replica.status().version < needed {
        return Err(Failure::Refused(format!(
            "the credentials of the source need cluster version {needed}: upgrade all members of this cluster"
        )));
    }
    let source_version = source.version;
    let own_mark = state.options.cluster_secrets.as_ref().map(|secrets| secrets.current().mark());
    let inputs = (local.clone(), taken.clone());
    let planned = spawn_blocking(move || plan(&inputs.0, &inputs.1, source, own_mark));
    let (changes, missing) = planned.await.map_err(|_| ReadError::Unavailable)?;
    let mut sequence = taken.sequence;
    for changes in changes.chunks(CREDENTIAL_CHANGES_MAX) {
        let changes = changes.to_vec();
        let report = None;
        session.propose(FollowStep::TakeCredentials { sequence, changes, report }).await?;
        sequence += 1;
    }
    let report = Some(CredentialReport { is_complete: true, missing, problem: None });
    session.propose(FollowStep::TakeCredentials { sequence, changes: Vec::new(), report }).await?;
    *settled = Some(Settled { source_version, local });
    Ok(())
}

/// Returns the changes, and [`CredentialReport::missing`].
fn plan(
    local: &Tokens,
    taken: &TakenCredentials,
    source: SourceCredentials,
    own_mark: Option<[u8; 8]>,
) -> (Vec<CredentialChange>, Vec<String>) {
    let CredentialPlan { changes, left_out, result } = CredentialPlan::new(local, taken, &source.all);
    let lacking =
        result.users().users().values().filter(|user| !taken.has_passwords && user.password.is_none());
    let missing = [
        list("tokens and users whose name a token of this cluster has, or for which it has no room", left_out),
        list("users and roles that exceed the limits of VaultDB", source.too_large),
        list(
            "passwords, which etcd does not hand out (set them here with `etcdctl user passwd`)",
            lacking.map(|user| user.name.clone()),
        ),
        source.secret_mark.filter(|mark| Some(*mark) != own_mark).map(|_| {
            "the cluster secret: this cluster has another one, so the source's ca.pem, its issued certificates and the \
             sessions of users do not work here"
                .to_owned()
        }),
    ];
    (changes, missing.into_iter().flatten().collect())
}

fn list(what: &str, names: impl IntoIterator<Item = String>) -> Option<String> {
    let mut names = names.into_iter();
    let shown = Vec::from_iter(names.by_ref().take(NAMES_MAX)).join(", ");
    (!shown.is_empty()).then(|| match names.count() {
        0 => format!("{what}: {shown}"),
        others => format!("{what}: {shown} and {others} more"),
    })
}

async fn note_problem(session: &Session<'_>, failure: &Failure) -> Result<(), Failure> {
    let taken = current(session)?;
    let problem = Some(format!("cannot take the credentials of the source: {failure}"));
    if problem == taken.report.problem {
        return Ok(());
    }
    let report = Some(CredentialReport { problem, ..taken.report.clone() });
    session
        .propose(FollowStep::TakeCredentials { sequence: taken.sequence, changes: Vec::new(), report })
        .await
}

fn current(session: &Session<'_>) -> Result<Arc<TakenCredentials>, Failure> {
    session.standby.replica.store().follow().taken().cloned().ok_or(Failure::NotApplied(FollowOutcome::Stale))
}
