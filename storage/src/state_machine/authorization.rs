//! Decides whether the author of a command may run it, at its point of the batch (ADR 51).

use vaultdb_kv::lease_access::{writes_all, LeaseAccess, LeaseRules, LeaseUse};
use vaultdb_kv::{Author, Command, Key, Need, Principal, Tokens, Value, Write};

use super::key_writes::KeyWrites;
use crate::error::ReadFailure;
use crate::state::leases::LeaseKeyRange;

pub(super) fn is_allowed(
    author: &Author,
    command: &Command,
    tokens: &Tokens,
    keys: &KeyWrites<'_>,
) -> Result<bool, ReadFailure> {
    if !author.is_checked() {
        return Ok(true);
    }
    let Some(principal) = confirm(author, tokens, command) else { return Ok(false) };
    let rules = LeaseRules { tokens, mode: author.mode() };
    let (wanted, ids) = LeaseUse::of(command);
    // The command itself reports a lease that does not exist. One that is ending loses its keys anyway.
    for lease in ids.into_iter().filter_map(|id| keys.leases.get(id)).filter(|lease| !lease.is_ending) {
        let stored = keys.overlay.stored;
        let read = |range: LeaseKeyRange<'_>| stored.engine()?.lease_keys(range, stored.may_wait);
        let first_after = |after: Option<&Key>| {
            keys.leases.keys(lease.terms.id, after, 1, read).map(|mut first| first.pop())
        };
        match rules.access(&principal, &lease.terms, wanted) {
            LeaseAccess::Granted => {}
            LeaseAccess::ByKeys if writes_all(&principal, first_after)? => {}
            LeaseAccess::ByKeys | LeaseAccess::Denied => return Ok(false),
        }
    }
    Ok(true)
}

/// Returns the author as it is now, unless it has lost a right that the command needs. Leases are not considered.
fn confirm(author: &Author, tokens: &Tokens, command: &Command) -> Option<Principal> {
    let users = tokens.users();
    match author {
        _ if author.mode().is_etcd() && !users.is_auth_enabled() => Some(Principal::Anyone),
        Author::Anyone(_) | Author::Admitted(_) => None,
        // The grants of a token never change.
        Author::Token(hash) => tokens.find(hash).cloned().map(Principal::Token),
        Author::User { name, checked_at, .. } => {
            let account = users.account(name)?;
            let has_lost_nothing = account.has_lost_nothing_since(*checked_at);
            Some(Principal::User(account.into())).filter(|user| has_lost_nothing || may_run(user, command))
        }
    }
}

fn may_run(user: &Principal, command: &Command) -> bool {
    // The outcome of a condition tells the revision of its key.
    let reads = matches!(command, Command::ConditionalWrite(write) if !write.conditions.is_empty());
    let may_write =
        |key: &Key| user.allows(&Need::WriteKey(key)) && (!reads || user.allows(&Need::ReadKey(key)));
    let may_set = |pairs: &[(Key, Value)]| pairs.iter().all(|(key, _)| may_write(key));
    match command {
        Command::Set { pairs } => may_set(pairs),
        Command::Delete { key } => may_write(key),
        Command::ConditionalWrite(conditional) => match &conditional.write {
            Write::Set { pairs } | Write::SetLeased { pairs, .. } => may_set(pairs),
            Write::Delete { key } => may_write(key),
            Write::Txn(txn) => txn.needs().all(|need| user.allows(&need)),
            Write::GrantLease(_) => user.allows(&Need::NewLease),
        },
        Command::RevokeLease { .. } => true,
        _ => user.allows(&Need::Admin),
    }
}
