//! Says whether anybody has used this node's cluster.

use vaultdb_kv::settings::{Origin, Setting, SettingsChange};
use vaultdb_kv::{Command, Revision};
use vaultdb_storage::log::LogStore;

use crate::context::Context;
use crate::raft::log_storage::READ_BYTES_MAX;
use crate::LogPayload;

/// Of a store in which no key was ever written.
const EMPTY_REVISION: Revision = 1;

pub fn is_empty(context: &Context) -> bool {
    context.store.applied().revision <= EMPTY_REVISION
}

pub fn has_writes(context: &Context, log: &dyn LogStore<LogPayload>) -> bool {
    // The log comes first, because its entries move on into the state.
    if has_unapplied_writes(context, log) {
        return true;
    }
    let store = &context.store;
    let settings = context.store.settings();
    let is_set = |setting| matches!(settings.get(setting), Some((_, Origin::Operator)));
    !is_empty(context)
        || !store.tokens().is_empty()
        || store.leases().count() > 0
        || store.follow().following.is_some()
        || !settings.quotas.by_prefix.is_empty()
        || Setting::ALL.into_iter().any(is_set)
}

/// Another member may have acknowledged them. In doubt, there are some.
fn has_unapplied_writes(context: &Context, log: &dyn LogStore<LogPayload>) -> bool {
    let next = context.store.applied().log_id.map_or(0, |id| id.index + 1);
    let end = log.bounds().last.map_or(0, |id| id.index + 1).max(next);
    let Ok(entries) = log.read(next..end, READ_BYTES_MAX) else { return true };
    let is_write = |(_, payload): &(_, LogPayload)| match payload {
        LogPayload::Command(command) => !is_housekeeping(command.inner.bare()),
        LogPayload::Membership(_) | LogPayload::Blank => false,
    };
    entries.len() as u64 != end - next || entries.iter().any(is_write)
}

/// Whether nodes propose it by themselves, also in a cluster that nobody uses.
fn is_housekeeping(command: &Command) -> bool {
    match command {
        Command::RegisterNode { .. }
        | Command::RaiseVersion { .. }
        | Command::NoteTime { .. }
        | Command::SetEtcdAddress { .. } => true,
        Command::ChangeSettings(change) => {
            matches!(
                **change,
                SettingsChange::Announce { .. }
                    | SettingsChange::DescribeMember { .. }
                    | SettingsChange::NoteArchive { .. }
            )
        }
        _ => false,
    }
}
