//! The leader admits a client's write only if a majority of the voters has the disk space for it (ADR 38).
//!
//! Invariant: a refused command has reached no log, and each response is at the position of its command.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout_at};
use vaultdb_kv::disk::{delete_cost, write_cost};
use vaultdb_kv::transaction::Operation;
use vaultdb_kv::{Command, KeyBounds, KeySet, Shortage, Write};
use vaultdb_storage::ReadFailure;

use super::propose::Proposer;
use super::space_ledger::{Admission, Cost, Reservation, SpaceLedger};
use crate::api::ProposeError;
use crate::context::Context;
use crate::log_entry::SharedCommand;
use crate::tasks::spawn_blocking;

/// A batch that waits for newer reports looks again after this time.
const REPORT_POLL: Duration = Duration::from_millis(5);
/// The record of a key takes about this much besides the key.
const RECORD_OVERHEAD_BYTES: u64 = 100;

pub struct SpaceAdmission {
    context: Arc<Context>,
    proposer: Arc<Proposer>,
    ledger: Arc<SpaceLedger>,
    /// This lock is fair, so batches go on in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
}

impl SpaceAdmission {
    pub fn new(context: Arc<Context>, proposer: Arc<Proposer>, ledger: Arc<SpaceLedger>) -> Self {
        Self { context, proposer, ledger, turn: Default::default() }
    }

    /// Passes the commands for which there is space to `take`. Returns one response for each command.
    pub async fn admit<T, F>(
        &self,
        commands: Vec<SharedCommand>,
        deadline: Instant,
        take: impl FnOnce(std::vec::IntoIter<SharedCommand>) -> F,
    ) -> Vec<Result<T, ProposeError>>
    where
        F: Future<Output = Vec<Result<T, ProposeError>>>,
    {
        match self.reserve(&commands, deadline).await {
            // The reservation must last until the commands are in the log.
            Ok(Some(reservation)) => take_admitted(commands, &reservation.refusals, take).await,
            // This node does not lead, which `take` reports.
            Ok(None) => take(commands.into_iter()).await,
            Err(error) => commands.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    /// Waits for the reports of a majority, for the measurement of the writes in flight, or for the successor of a paused leader. Returns
    /// `None` if this node does not lead, so that the proposal goes on and is refused in the usual way.
    async fn reserve(
        &self,
        commands: &[SharedCommand],
        deadline: Instant,
    ) -> Result<Option<Reservation<'_>>, ProposeError> {
        let _queued = self.proposer.backlog.enter_queue(commands)?;
        let reserve = async {
            let _turn = self.turn.lock().await;
            let mut costs = Vec::with_capacity(commands.len());
            for command in commands {
                costs.push(self.cost(command).await);
            }
            while self.context.is_leader() {
                match self.ledger.reserve(&costs, Instant::now()) {
                    Admission::Decided(reservation) => return Ok(Some(reservation)),
                    // The write has reached no log. With this error, the dispatcher repeats it until its deadline.
                    Admission::NoMajority => return Err(ProposeError::NotLeader),
                    Admission::Wait => sleep(REPORT_POLL).await,
                }
            }
            Ok(None)
        };
        let expired =
            |_| self.context.disk_budget.pause().map_or(ProposeError::Overloaded, ProposeError::OutOfSpace);
        timeout_at(deadline.into(), reserve).await.map_err(expired)?
    }

    async fn cost(&self, command: &SharedCommand) -> Cost {
        let bytes = command.weight() as u64;
        let mut cost = Cost::default();
        match command.inner.bare() {
            _ if !command.inner.grows() => {}
            Command::Follow(_) => cost.followed_bytes = write_cost(bytes),
            _ => cost.value_bytes = write_cost(bytes),
        }
        let deletes = command.inner.delete_count() as u64;
        if deletes == 0 {
            return cost;
        }
        if cost.value_bytes == 0 {
            cost.key_delete_bytes =
                delete_cost(command.inner.payload_bytes() as u64 + deletes * RECORD_OVERHEAD_BYTES);
        }
        // The ranges are measured only if the space would not suffice to delete all keys of the store.
        let ranges = deleted_ranges(&command.inner);
        let all_keys_bytes = delete_cost(self.context.disk_budget.store().record_bytes);
        if !ranges.is_empty() && !self.ledger.fit_deletes(all_keys_bytes) {
            cost.range_delete_bytes =
                Box::pin(self.record_bytes(ranges)).await.map_or(all_keys_bytes, delete_cost);
        }
        cost
    }

    async fn record_bytes(&self, ranges: Vec<KeyBounds>) -> Option<u64> {
        let store = self.context.store.clone();
        let measure = move || -> Result<u64, ReadFailure> {
            let history = store.history()?;
            ranges.iter().map(|range| history.record_bytes(range)).sum()
        };
        spawn_blocking(measure).await.ok()?.ok()
    }
}

fn deleted_ranges(command: &Command) -> Vec<KeyBounds> {
    let Command::ConditionalWrite(conditional) = command.bare() else { return Vec::new() };
    let Write::Txn(txn) = &conditional.write else { return Vec::new() };
    let range = |operation: &Operation| match operation {
        Operation::Delete { keys: KeySet::Range(bounds), .. } => Some(bounds.clone()),
        _ => None,
    };
    txn.operations().filter_map(range).collect()
}

/// Passes the admitted commands to `take`, and merges its responses with the refusals. `refusals` is sorted by position.
async fn take_admitted<C, T, F>(
    mut commands: Vec<C>,
    refusals: &[(usize, Shortage)],
    take: impl FnOnce(std::vec::IntoIter<C>) -> F,
) -> Vec<Result<T, ProposeError>>
where
    F: Future<Output = Vec<Result<T, ProposeError>>>,
{
    assert!(refusals.is_sorted_by(|a, b| a.0 < b.0), "responses would go to the wrong commands");
    // The commands are removed from the back, so that the remaining positions stay valid.
    for (position, _) in refusals.iter().rev() {
        commands.remove(*position);
    }
    let admitted = commands.len();
    let mut responses = if admitted == 0 { Vec::new() } else { take(commands.into_iter()).await };
    responses
        .resize_with(admitted, || Err(ProposeError::Unknown { reason: "consensus did not respond".into() }));
    for (position, shortage) in refusals {
        responses.insert(*position, Err(ProposeError::OutOfSpace(shortage.clone())));
    }
    responses
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn each_command_has_its_own_response() {
        let shortage = Shortage::new("n".into(), 1, 100);
        let refused = || Err(ProposeError::OutOfSpace(shortage.clone()));
        let respond = |commands: &str, positions: &[usize]| {
            let refusals = Vec::from_iter(positions.iter().map(|position| (*position, shortage.clone())));
            let take = async |commands: std::vec::IntoIter<char>| {
                assert!(commands.len() > 0, "an empty batch was passed on");
                commands.map(Ok).collect()
            };
            take_admitted(commands.chars().collect(), &refusals, take).now_or_never().expect("nothing waits")
        };
        assert_eq!(respond("ab", &[]), [Ok('a'), Ok('b')]);
        assert_eq!(respond("abcde", &[0, 2, 4]), [refused(), Ok('b'), refused(), Ok('d'), refused()]);
        assert_eq!(respond("a", &[0]), [refused()]);
    }
}
