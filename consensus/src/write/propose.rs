//! Proposes commands on this node as the leader.

use std::sync::Arc;
use std::time::Instant;

use futures::{FutureExt, StreamExt};
use openraft::raft::WriteOption;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout_at};
use vaultdb_kv::{failpoint, Command};
use vaultdb_storage::StateMachine;

use super::backlog::Backlog;
use super::key_pace::KeyPace;
use super::pending_starts::PendingStarts;
use super::revision_time::RevisionTime;
use crate::api::{Committed, ProposeError};
use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::raft::state_machine::Raft;
use crate::raft::type_config::{log_id, propose_error};

pub struct Proposer {
    raft: Raft,
    store: Arc<StateMachine>,
    key_pace: KeyPace,
    time: Arc<RevisionTime>,
    /// Origin of the clock that this node stamps onto writes as a leader.
    started: Instant,
    runtime: Handle,
    pub(super) pending_starts: PendingStarts,
    pub backlog: Backlog,
}

impl Proposer {
    /// Must be called on the consensus runtime.
    pub fn new(
        context: &Context,
        time: Arc<RevisionTime>,
        backlog: Backlog,
        key_pace: KeyPace,
        started: Instant,
    ) -> Self {
        Self {
            raft: context.raft.clone(),
            store: context.store.clone(),
            key_pace,
            time,
            backlog,
            started,
            runtime: Handle::current(),
            pending_starts: PendingStarts::default(),
        }
    }

    /// Each answer comes once its command is applied here.
    ///
    /// The batch is appended as one: either all of it reaches the log or none.
    pub async fn propose(
        &self,
        commands: impl ExactSizeIterator<Item = SharedCommand>,
        deadline: Instant,
    ) -> Vec<Result<Committed, ProposeError>> {
        let count = commands.len();
        let unknown = |reason: &str| ProposeError::Unknown { reason: reason.to_owned() };
        let mut commands: Vec<_> =
            submitted(commands, Instant::now()).map(|command| self.stamp(command)).collect();
        if let Err(full) = self.wait_for_room(&commands, deadline).await {
            return vec![Err(full); count];
        }
        let start = self.pending_starts.note(&commands);
        if let Err(error) = self.time.stamp(&mut commands, deadline).await {
            return vec![Err(error); count];
        }
        failpoint::reach("write-handed");
        // An error means that openraft never received the batch.
        let Ok(answers) = self.raft.client_write_many(commands, WriteOption::default()).await else {
            return vec![Err(ProposeError::Stopping); count];
        };
        let answers = match start {
            None => answers.left_stream(),
            // It stays pending even if the caller gives up.
            Some(start) => {
                let settled = answers.take(count).collect::<Vec<_>>().inspect(move |_| drop(start));
                let settled = self.runtime.spawn(settled);
                settled
                    .map(|all| futures::stream::iter(all.unwrap_or_default()))
                    .flatten_stream()
                    .right_stream()
            }
        };
        // If openraft stops, the stream ends early.
        let mut answers = answers.fuse();
        let mut results = Vec::with_capacity(count);
        while results.len() < count {
            results.push(match timeout_at(deadline.into(), answers.next()).await {
                Ok(Some(Ok(Ok(written)))) => {
                    Ok(Committed { log_id: log_id(&written.log_id), applied: written.response })
                }
                Ok(Some(Ok(Err(e)))) => Err(propose_error(e)),
                Ok(Some(Err(fatal))) => Err(unknown(&fatal.to_string())),
                Ok(None) => Err(unknown("consensus stopped")),
                Err(_) => {
                    results.resize(count, Err(unknown("not committed before the deadline")));
                    break;
                }
            });
        }
        results
    }

    /// Waits until the nodes can remember the idempotency keys of a batch, and until the log and the store can take it.
    async fn wait_for_room(&self, commands: &[SharedCommand], deadline: Instant) -> Result<(), ProposeError> {
        let keys = commands.iter().filter(|command| has_idempotency_key(command)).count();
        if keys > 0 {
            let _waiting = self.backlog.enter_queue(commands)?;
            let wait = self.key_pace.reserve(keys, self.store.discarded_keys(), Instant::now(), deadline)?;
            if !wait.is_zero() {
                Box::pin(sleep(wait)).await;
            }
        }
        self.backlog.wait_for_room(commands, deadline).await
    }

    /// Adds the leader's clock to a write with an `Idempotency-Key`: the replicated state measures time by it.
    fn stamp(&self, mut command: SharedCommand) -> SharedCommand {
        if has_idempotency_key(&command)
            && let Command::ConditionalWrite(write) = Arc::make_mut(&mut command.inner).bare_mut()
            && let Some(attempt) = &mut write.attempt
        {
            let since_start = self.started.elapsed().as_millis();
            attempt.leader_ms = u64::try_from(since_start).unwrap_or(u64::MAX);
        }
        command
    }
}

fn has_idempotency_key(command: &SharedCommand) -> bool {
    matches!(command.inner.bare(), Command::ConditionalWrite(write) if write.attempt.is_some())
}

/// Notes on the first command when its batch was submitted, unless that is known already.
pub fn submitted(
    commands: impl ExactSizeIterator<Item = SharedCommand>,
    at: Instant,
) -> impl ExactSizeIterator<Item = SharedCommand> {
    commands.enumerate().map(move |(position, command)| match position {
        0 => command.submitted_at(at),
        _ => command,
    })
}
