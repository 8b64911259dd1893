//! Tests of users and roles, through the check that both ports use.

use proptest::prelude::*;

use super::*;
use crate::access::{token_hash, Grants, Need, Principal, Token};
use crate::command::{ApplyResult, Command};
use crate::key::Key;
use crate::key_set::KeyBounds;
use crate::member::check_node_name;
use crate::tokens::{TokenOutcome, Tokens};

fn add_user(name: &str) -> UserChange {
    UserChange::AddUser { name: name.into(), password: None }
}

fn add_role(name: &str) -> UserChange {
    UserChange::AddRole { name: name.into() }
}

fn grant_role(user: &str, role: &str) -> UserChange {
    UserChange::GrantRole { user: user.into(), role: role.into() }
}

fn grant(role: &str, rights: Rights, key: &str, end: &str) -> UserChange {
    let permission = Permission { key: key.into(), end: end.into(), rights };
    UserChange::GrantPermission { role: role.into(), permission }
}

fn revoke(role: &str, key: &str, end: &str) -> UserChange {
    UserChange::RevokePermission { role: role.into(), key: key.into(), end: end.into() }
}

fn apply(users: &mut Users, changes: impl IntoIterator<Item = UserChange>) {
    for change in changes {
        assert_eq!(users.apply(&change), UserOutcome::Done, "{change:?}");
    }
}

/// The user "ada" has the roles "r" and "s", which have no permissions.
fn with_ada() -> Users {
    let mut users = Users::default();
    apply(
        &mut users,
        [add_user("ada"), add_role("r"), add_role("s"), grant_role("ada", "r"), grant_role("ada", "s")],
    );
    users
}

fn principal(users: &Users, name: &str) -> Principal {
    Principal::User(users.account(name).expect("the user exists").into())
}

/// Up to `bytes_max` bytes of 0, 1 and 2.
fn keys(bytes_max: usize) -> Vec<Vec<u8>> {
    let longer = |keys: &Vec<Vec<u8>>| {
        Some(keys.iter().flat_map(|key| (0..3).map(move |byte| [&key[..], &[byte]].concat())).collect())
    };
    std::iter::successors(Some(vec![Vec::new()]), longer).skip(1).take(bytes_max).flatten().collect()
}

proptest! {
    #[test]
    fn a_range_is_allowed_if_each_of_its_keys_is(
        granted in prop::collection::vec(("[\0-\x02]{1,2}", "[\0-\x02]{0,2}", 0..3_usize, "[rs]"), 0..12),
        lower in "[\0-\x02]{0,2}",
        upper in prop::option::of("[\0-\x02]{1,2}"),
    ) {
        let mut users = with_ada();
        let rights = [Rights::Read, Rights::Write, Rights::ReadWrite];
        apply(&mut users, granted.iter().map(|(key, end, kind, role)| grant(role, rights[*kind], key, end)));
        let (ada, bounds) = (principal(&users, "ada"), KeyBounds { lower: lower.into(), upper: upper.map(Into::into) });
        // One byte longer than any bound, so that every gap has a key.
        let within = keys(3).into_iter().filter(|key| bounds.contains(key));
        let within: Vec<_> = within.map(|key| Key::new(key).expect("not empty")).collect();
        if !within.is_empty() {
            prop_assert_eq!(ada.allows(&Need::ReadRange(&bounds)), within.iter().all(|key| ada.allows(&Need::ReadKey(key))));
            prop_assert_eq!(ada.allows(&Need::WriteRange(&bounds)), within.iter().all(|key| ada.allows(&Need::WriteKey(key))));
        }
    }
}

#[test]
fn only_the_role_root_allows_more_than_keys_and_own_leases() {
    let mut users = with_ada();
    assert!(!principal(&users, "ada").allows(&Need::NewLease));
    apply(&mut users, [grant("r", Rights::ReadWrite, "\0", "\0"), add_user("root"), add_user("bob")]);
    apply(&mut users, [grant_role("bob", ROOT)]);
    let [ada, root, bob] = ["ada", "root", "bob"].map(|name| principal(&users, name));
    let all_keys = KeyBounds::default();
    for need in [Need::WriteRange(&all_keys), Need::NewLease, Need::LeaseOf(Some("ada"))] {
        assert!(ada.allows(&need) && !root.allows(&need), "{need}");
    }
    let certificate = Principal::Certificate("ada".into(), crate::ClientCertGrants::All);
    for need in [Need::Compact, Need::ListLeases, Need::LeaseOf(None), Need::LeaseOf(Some("root"))] {
        assert!(bob.allows(&need) && certificate.allows(&need) && !ada.allows(&need), "{need}");
    }
    for need in [Need::Operator, Need::Admin, Need::Join, Need::ClusterSecret] {
        assert!(bob.allows(&need) && !certificate.allows(&need) && !ada.allows(&need), "{need}");
    }
}

#[test]
fn authentication_is_never_enabled_without_a_root_who_can_disable_it() {
    let (mut users, switch) = (Users::default(), |is_enabled| UserChange::SwitchAuth { is_enabled });
    for preparation in [add_user(ROOT), grant_role(ROOT, ROOT)] {
        assert_eq!(users.apply(&switch(true)), UserOutcome::RootNeeded);
        apply(&mut users, [preparation]);
    }
    apply(&mut users, [switch(true)]);
    let removals = [
        UserChange::RevokeRole { user: ROOT.into(), role: ROOT.into() },
        UserChange::DeleteUser { name: ROOT.into() },
    ];
    for removal in &removals {
        assert_eq!(users.apply(removal), UserOutcome::RootNeeded);
    }
    assert!(users.is_auth_enabled());
    apply(&mut users, [switch(false)].into_iter().chain(removals));
}

#[test]
fn every_name_owns_its_leases_in_a_form_that_backups_accept() {
    let (mut users, long) = (Users::default(), "n".repeat(USER_NAME_BYTES_MAX));
    let names = ["ada", "system:ada", "ada@example.com", &long];
    apply(&mut users, names.map(add_user));
    for name in names {
        let owner = principal(&users, name).lease_owner().expect("a user owns leases");
        assert_eq!(check_node_name(&owner), Ok(()));
        let owners = names.map(|other| principal(&users, other).allows(&Need::LeaseOf(Some(&owner))));
        assert_eq!(owners, names.map(|other| other == name));
    }
}

#[test]
fn only_a_loss_ends_what_a_user_has_begun() {
    let (user, role) = (|| "ada".to_owned(), || "r".to_owned());
    for (changes, continues) in [
        (vec![grant("r", Rights::Read, "b", ""), grant("r", Rights::ReadWrite, "a", "")], true),
        (vec![add_role("t"), grant("t", Rights::Read, "b", ""), grant_role("ada", "t")], true),
        (vec![add_role("t"), grant("t", Rights::Read, "b", ""), revoke("t", "b", "")], true),
        (vec![grant("r", Rights::Write, "a", "")], false),
        (vec![revoke("r", "a", "")], false),
        (vec![grant("s", Rights::Read, "b", ""), revoke("s", "b", "")], false),
        (vec![UserChange::RevokeRole { user: user(), role: role() }], false),
        (vec![UserChange::DeleteRole { name: role() }], false),
        (vec![UserChange::SetPassword { name: user(), password: None }], false),
        (vec![UserChange::DeleteUser { name: user() }, add_user("ada")], false),
    ] {
        let mut users = with_ada();
        apply(&mut users, [grant("r", Rights::Read, "a", "")]);
        let before = principal(&users, "ada");
        apply(&mut users, changes.clone());
        let now = principal(&users, "ada");
        assert_eq!((now.continues(&before), now.continues(&now)), (continues, true), "{changes:?}");
    }
}

#[test]
fn a_name_belongs_to_one_token_or_user() {
    let token = |name: &str| Token {
        name: name.into(),
        hash: token_hash(name),
        grants: Grants::default(),
        expires_ms: None,
    };
    let mut tokens = Tokens::from_iter([token("app")]).with_users(with_ada());
    assert_eq!(tokens.create(&token("ada"), 0), TokenOutcome::NameTaken);
    assert_eq!(tokens.revoke("ada"), TokenOutcome::NotFound);
    assert_eq!(tokens.change_users(&add_user("app")), UserOutcome::TokenExists);
    assert_eq!(tokens.revoke("app"), TokenOutcome::Revoked);
    assert_eq!(tokens.change_users(&add_user("app")), UserOutcome::Done);
}

#[test]
fn beyond_a_limit_nothing_is_changed() {
    let fill = |room: usize, refusal, change: &dyn Fn(&str) -> UserChange| {
        let mut users = with_ada();
        apply(&mut users, (0..=USER_ROLES_MAX).map(|number| add_role(&format!("role {number}"))));
        apply(&mut users, (0..room).map(|number| change(&number.to_string())));
        let full = users.clone();
        assert_eq!(users.apply(&change(&room.to_string())), refusal);
        assert_eq!(users, full);
    };
    fill(USERS_MAX - 1, UserOutcome::TooManyUsers, &add_user);
    fill(ROLES_MAX - USER_ROLES_MAX - 3, UserOutcome::TooManyRoles, &add_role);
    fill(USER_ROLES_MAX - 2, UserOutcome::TooManyRolesOfUser, &|number| {
        grant_role("ada", &format!("role {number}"))
    });
    fill(ROLE_PERMISSIONS_MAX, UserOutcome::TooManyPermissions, &|key| grant("r", Rights::Read, key, ""));
    fill(4, UserOutcome::TooManyPermissions, &|key| {
        grant("r", Rights::Read, &key.repeat(ROLE_BYTES_MAX / 4), "")
    });
}

/// The state hash depends on it, too.
#[test]
fn the_encoding_does_not_change() {
    let (u, r, password) = (|| "u".to_owned(), || "r".to_owned(), || Some(PasswordHash("h".into())));
    let changes: [(_, &[u8]); 9] = [
        (UserChange::AddUser { name: u(), password: password() }, b"\x00\x01u\x01\x01h"),
        (UserChange::DeleteUser { name: u() }, b"\x01\x01u"),
        (UserChange::SetPassword { name: u(), password: None }, b"\x02\x01u\x00"),
        (grant_role("u", "r"), b"\x03\x01u\x01r"),
        (UserChange::RevokeRole { user: u(), role: r() }, b"\x04\x01u\x01r"),
        (add_role("r"), b"\x05\x01r"),
        (UserChange::DeleteRole { name: r() }, b"\x06\x01r"),
        (grant("r", Rights::Write, "k", "l"), b"\x07\x01r\x01k\x01l\x01"),
        (revoke("r", "k", "l"), b"\x08\x01r\x01k\x01l"),
    ];
    for (change, bytes) in changes {
        let (command, bytes) = (Command::ChangeUsers(change.into()), [&[14], bytes].concat());
        assert_eq!(postcard::to_vec(&command).as_ref(), Ok(&bytes));
        assert_eq!(postcard::from_bytes(&bytes), Ok(command));
    }
    assert_eq!(postcard::to_vec(&ApplyResult::Users(UserOutcome::TooManyPermissions)), Ok(vec![11, 11]));
    for name in ["", "line\n", &"n".repeat(USER_NAME_BYTES_MAX + 1)] {
        let bytes = postcard::to_vec(&add_user(name)).expect("encode");
        assert!(add_user(name).check().is_err() && postcard::from_bytes::<UserChange>(&bytes).is_err());
    }
}
