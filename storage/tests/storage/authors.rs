//! The rights to a write are decided at its place in the log, wherever the batches begin.

use vaultdb_kv::lease_access::writes_all;
use vaultdb_kv::limits::{KEY_BYTES_MAX, TXN_DEPTH_MAX};
use vaultdb_kv::transaction::{Operation, Txn};
use vaultdb_kv::users::{Permission, Rights, UserChange};
use vaultdb_kv::{
    version, ApplyResult, Author, Command, Grants, Key, LeaseChoice, LeaseId, LeaseTerms, Principal, Refusal,
    Token, Ttl, Value, Write,
};

use crate::common::history::{apply, reopen};
use crate::common::store::open;

fn users(change: UserChange) -> Command {
    Command::ChangeUsers(change.into())
}

fn by(author: Author, command: Command) -> Command {
    command.by(Some(author))
}

fn ada(replaces_etcd: bool) -> Author {
    Author::User { name: "ada".into(), checked_at: 9, replaces_etcd }
}

fn lease() -> LeaseId {
    LeaseId::new(1).unwrap()
}

fn grant(owner: &str) -> Command {
    Write::GrantLease(LeaseTerms { id: lease(), ttl: Ttl::MIN, owner: Some(owner.into()) }).into()
}

fn pairs(key: &str) -> Vec<(Key, Value)> {
    vec![(Key::new(key.to_owned()).unwrap(), Value::new())]
}

fn attach(key: &str) -> Command {
    Write::SetLeased { pairs: pairs(key), lease: LeaseChoice::Existing(lease()) }.into()
}

fn token() -> Token {
    let grants = Grants { write: vec!["a".into(), "c".into()], ..Grants::default() };
    Token { name: "app".into(), hash: [1; 32], grants, expires_ms: None }
}

/// Whether the last command is denied. Before the first, ada and the token may write the keys that begin with a or c.
fn is_denied(commands: &[Command]) -> bool {
    let mut setup = vec![
        Command::RaiseVersion { to: version::AUTHORS },
        Command::CreateToken { token: token().into(), now_ms: 0 },
    ];
    for name in ["root", "ada"] {
        setup.push(users(UserChange::AddUser { name: name.into(), password: None }));
        setup.push(users(UserChange::AddRole { name: name.into() }));
        setup.push(users(UserChange::GrantRole { user: name.into(), role: name.into() }));
    }
    for (key, end) in [("a", "b"), ("c", "d")] {
        let permission = Permission { key: key.into(), end: end.into(), rights: Rights::Write };
        setup.push(users(UserChange::GrantPermission { role: "ada".into(), permission }));
    }
    setup.push(users(UserChange::SwitchAuth { is_enabled: true }));
    let outcome = |stored: usize| {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        apply(&store, &[&setup, &commands[..stored]].concat());
        let last = apply(&reopen(store, dir.path()), &commands[stored..]).pop().unwrap();
        last.result == ApplyResult::Refused(Refusal::Denied)
    };
    let in_one_batch = outcome(0);
    assert!((1..commands.len()).all(|stored| outcome(stored) == in_one_batch), "{commands:?}");
    in_one_batch
}

#[test]
fn a_shared_lease_needs_the_right_to_the_keys_that_it_has_by_then() {
    for author in [ada(false), Author::Token(token().hash)] {
        for command in [Command::RevokeLease { id: lease() }, attach("a2")] {
            for (key, denied) in [("a1", false), ("b", true), ("d", true)] {
                let commands = [
                    grant("root"),
                    attach("a"),
                    attach("c"),
                    attach(key),
                    by(author.clone(), command.clone()),
                ];
                assert_eq!(is_denied(&commands), denied, "{commands:?}");
            }
        }
    }
}

#[test]
fn the_owner_of_a_lease_counts_except_in_etcds_place() {
    for (owner, replaces_etcd, denied) in [("ada", false, false), ("ada", true, true), ("app", false, true)] {
        assert_eq!(
            is_denied(&[
                grant(owner),
                attach("b"),
                by(ada(replaces_etcd), Command::RevokeLease { id: lease() })
            ]),
            denied
        );
    }
}

#[test]
fn no_write_follows_the_loss_of_its_right() {
    let narrow = |key: &str, end: &str| {
        users(UserChange::RevokePermission { role: "ada".into(), key: key.into(), end: end.into() })
    };
    for (change, author, denied) in [
        (narrow("a", "b"), ada(false), true),
        (narrow("c", "d"), ada(false), false),
        (users(UserChange::DeleteUser { name: "ada".into() }), ada(true), true),
        (Command::RevokeToken { name: "app".into() }, Author::Token(token().hash), true),
        (users(UserChange::SwitchAuth { is_enabled: true }), Author::Anyone(None), true),
        (users(UserChange::SwitchAuth { is_enabled: false }), Author::Anyone(None), false),
    ] {
        let commands = [change, by(author, Command::Set { pairs: pairs("a") })];
        assert_eq!(is_denied(&commands), denied, "{commands:?}");
    }
}

#[test]
fn a_lease_costs_one_read_for_each_permission() {
    let long = [&b"a"[..], &[0xff; KEY_BYTES_MAX - 1]].concat();
    let keys = [&b"a"[..], b"a1", &long, b"c", b"c1"].map(|key| Key::new(key.to_vec()).unwrap());
    let mut reads = 0;
    let allowed = writes_all(&Principal::Token(token().into()), |after| {
        reads += 1;
        Ok::<_, ()>(keys.iter().find(|key| Some(*key) > after).cloned())
    });
    assert_eq!((allowed, reads), (Ok(true), 3));
}

#[test]
fn the_deepest_transaction_can_have_a_time_and_an_author() {
    let txn = (1..TXN_DEPTH_MAX).fold(Txn::default(), |inner, _| Operation::Txn(inner).into());
    let command = Command::Timed {
        unix_ms: 1,
        command: by(Author::Anyone(None), Write::Txn(txn.into()).into()).into(),
    };
    assert_eq!(postcard::from_bytes(&postcard::to_vec(&command).unwrap()), Ok(command));
}
