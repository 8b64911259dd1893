//! A leader whose disk is nearly full refuses the writes of its peers that do not fit.
//!
//! Only for forwarded writes: each node checks the writes of its own clients earlier. Invariant: a refused command has
//! reached no log, and each answer is at the position of its command.

use std::future::Future;

use vaultdb_kv::{DiskBudget, Shortage};

use crate::api::ProposeError;
use crate::log_entry::SharedCommand;

/// Passes `commands` to `take`, without those for which this node, as the leader, has no space. Returns one answer for each command.
pub async fn admit<T, F>(
    is_leader: bool,
    disk_budget: &DiskBudget,
    commands: Vec<SharedCommand>,
    take: impl FnOnce(std::vec::IntoIter<SharedCommand>) -> F,
) -> Vec<Result<T, ProposeError>>
where
    F: Future<Output = Vec<Result<T, ProposeError>>>,
{
    // If another node leads, its disk is what counts: `take` refuses.
    let refusal = |command| if is_leader { refusal(disk_budget, command) } else { None };
    let refusals: Vec<Option<Shortage>> = commands.iter().map(refusal).collect();
    if refusals.iter().all(Option::is_none) {
        return take(commands.into_iter()).await;
    }
    let all = commands.into_iter().zip(&refusals);
    let taken: Vec<_> = all.filter(|(_, refusal)| refusal.is_none()).map(|(command, _)| command).collect();
    let mut answers = match taken.is_empty() {
        true => Vec::new(),
        false => take(taken.into_iter()).await,
    }
    .into_iter();
    let unanswered = || Err(ProposeError::Unknown { reason: "consensus did not respond".into() });
    refusals
        .into_iter()
        .map(|refusal| match refusal {
            Some(shortage) => Err(ProposeError::OutOfSpace(shortage)),
            None => answers.next().unwrap_or_else(unanswered),
        })
        .collect()
}

fn refusal(disk_budget: &DiskBudget, command: &SharedCommand) -> Option<Shortage> {
    let bytes = u64::try_from(command.inner.payload_bytes()).unwrap_or(u64::MAX);
    disk_budget.reserve_command(&command.inner, bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use vaultdb_kv::{Command, DiskThresholds, DiskUsage, Key};

    use super::*;

    /// Only writes that add data are refused. The others keep their order, and an empty batch is not passed on.
    #[test]
    fn each_command_has_its_own_answer() {
        let disk_budget = DiskBudget::new("n", Arc::default());
        let set = || SharedCommand::new(Arc::new(Command::Set { pairs: vec![] }));
        let delete = |key: &str| {
            let key = Key::new(key.to_owned()).expect("a key");
            SharedCommand::new(Arc::new(Command::Delete { key }))
        };
        let take = |commands: std::vec::IntoIter<SharedCommand>| async move {
            commands
                .map(|command| match &*command.inner {
                    Command::Delete { key } => Ok(key.as_bytes().to_vec()),
                    _ => Ok(b"set".to_vec()),
                })
                .collect()
        };
        let answer = |commands: Vec<SharedCommand>| {
            admit(true, &disk_budget, commands, take).now_or_never().expect("nothing to wait for")
        };
        assert_eq!(answer(vec![set(), delete("a")]), [Ok(b"set".to_vec()), Ok(b"a".to_vec())]);

        let lines = DiskThresholds { read_only: 80, resume: 100 };
        disk_budget.record(DiskUsage { free_bytes: 1, total_bytes: 1_000, read_only: true }, lines);
        let shortage = Shortage { node: "n".into(), free_bytes: 1, needed_bytes: 100 };
        let refused = || Err(ProposeError::OutOfSpace(shortage.clone()));
        let answers = answer(vec![set(), delete("a"), set(), delete("b")]);
        assert_eq!(answers, [refused(), Ok(b"a".to_vec()), refused(), Ok(b"b".to_vec())]);
        let nothing_left = |_| async { panic!("passed on") };
        let answers: Option<Vec<Result<(), _>>> =
            admit(true, &disk_budget, vec![set()], nothing_left).now_or_never();
        assert_eq!(answers, Some(vec![Err(ProposeError::OutOfSpace(shortage.clone()))]));
    }
}
