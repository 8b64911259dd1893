//! Finds the processes that a program has started, also in other process groups: `timeout` and `set -m` make their own.
//!
//! Invariant: only processes of this process's session are found, so `setsid` leaves a program. Without `/proc`, none is found.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{kill_process_group, test_kill_process, test_kill_process_group, Pid, Signal};

/// What is left of a program. The worst case among its processes counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Survivors {
    None,
    Reachable,
    /// A process exists that this one may not signal, because it belongs to another user.
    Unreachable,
}

/// The ids are 0 for what is outside the namespace of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub id: i32,
    pub parent: i32,
    pub group: i32,
    session: i32,
}

impl Process {
    /// Returns `None` for a process that has ended.
    fn read(dir: &Path) -> Option<Self> {
        Self::parse(&String::from_utf8_lossy(&fs::read(dir.join("stat")).ok()?))
    }

    /// The line begins with `ID (NAME) STATE PARENT GROUP SESSION`. The name can have spaces and parentheses.
    fn parse(line: &str) -> Option<Self> {
        let id = line.split(' ').next()?.parse().ok()?;
        let mut numbers = line.rsplit_once(") ")?.1.split(' ').skip(1).map_while(|field| field.parse().ok());
        Some(Self { id, parent: numbers.next()?, group: numbers.next()?, session: numbers.next()? })
    }

    /// `variable` has the form `NAME=VALUE`.
    pub fn was_started_with(&self, variable: &str) -> bool {
        let environment = fs::read(format!("/proc/{}/environ", self.id)).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|own| own == variable.as_bytes())
    }
}

/// Returns the processes of this session, except those in the group of this process.
fn in_other_groups() -> Vec<Process> {
    // The `/proc` of another namespace has other ids, and signals would go to the wrong processes.
    let own =
        Process::read(Path::new("/proc/self")).filter(|own| own.id.cast_unsigned() == std::process::id());
    let Some(own) = own else { return Vec::new() };
    let all = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| Process::read(&entry.path()));
    all.filter(|process| process.session == own.session && process.group != own.group).collect()
}

/// Returns the groups of the chosen processes and of all their descendants. The group of this process is never among them.
pub fn groups_below(is_chosen: impl Fn(&Process) -> bool) -> HashSet<Pid> {
    let (mut found, mut others): (Vec<_>, Vec<_>) = in_other_groups().into_iter().partition(is_chosen);
    let mut groups = HashSet::new();
    while let Some(parent) = found.pop() {
        groups.extend(to_group(parent.group));
        found.extend(others.extract_if(.., |process| process.parent == parent.id));
    }
    groups
}

/// A signal to the group 1 would go to all processes.
pub fn to_group(id: i32) -> Option<Pid> {
    (id > 1).then(|| Pid::from_raw(id)).flatten()
}

pub fn survivors(groups: &HashSet<Pid>) -> Survivors {
    // A group accepts a signal if any of its members does, even a zombie. So each member that `/proc` shows is tested, too.
    let is_member = |process: &Process| to_group(process.group).is_some_and(|group| groups.contains(&group));
    let members =
        in_other_groups().into_iter().filter(is_member).filter_map(|member| Pid::from_raw(member.id));
    let results = members.map(test_kill_process).chain(groups.iter().copied().map(test_kill_process_group));
    let found = results.map(|result| match result {
        Ok(()) => Survivors::Reachable,
        Err(Errno::SRCH) => Survivors::None,
        Err(_) => Survivors::Unreachable,
    });
    found.max().unwrap_or(Survivors::None)
}

pub fn signal_groups(groups: &HashSet<Pid>, signal: Signal) {
    for group in groups {
        // All processes of a group may have exited.
        let _ = kill_process_group(*group, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_is_not_taken_for_its_ids() {
        let process = Process::parse("12 (a) S 1 1 1 (b) R 3 4 5 0 -1");
        assert_eq!(process, Some(Process { id: 12, parent: 3, group: 4, session: 5 }));
    }
}
