//! Finds the changes that give a following cluster the tokens, users and roles of its source.
//!
//! Invariant: all that is removed comes first, so no state between two log entries combines old rights with new ones.

use std::collections::{BTreeMap, BTreeSet};

use super::taken::{CredentialChange, TakenCredentials};
use crate::access::{Grants, Token};
use crate::tokens::Tokens;
use crate::users::{UserChange, Users};

pub struct CredentialPlan {
    pub changes: Vec<CredentialChange>,
    /// The names of those that a token of this cluster has, or for which it has no room.
    pub left_out: BTreeSet<String>,
    /// Those of this cluster after the changes.
    pub result: Tokens,
}

impl CredentialPlan {
    pub fn new(local: &Tokens, taken: &TakenCredentials, source: &Tokens) -> Self {
        // They admit nodes to the source, and no client needs them.
        let only_join = Grants { join: true, ..Grants::default() };
        let wanted = source.list().into_iter().filter(|token| token.grants != only_join);
        let wanted: Tokens = wanted.map(|token| Token::clone(&token)).collect();
        let mut plan = Self { changes: Vec::new(), left_out: BTreeSet::new(), result: local.clone() };
        for token in local.list() {
            let is_outdated = match wanted.find(&token.hash) {
                // One that both clusters have had before is created again, and then counts as taken.
                Some(theirs) => *theirs != token || !taken.tokens.contains(&token.hash),
                None => taken.tokens.contains(&token.hash),
            };
            if is_outdated {
                plan.add(&token.name, CredentialChange::RevokeToken { name: token.name.clone() });
            }
        }
        plan.remove_from_users(source.users(), taken.has_passwords);
        plan.remove_from_roles(source.users());
        plan.add_roles(source.users());
        plan.add_users(source.users());
        let mut replaced = BTreeMap::<&str, Vec<&Token>>::new();
        source.replaced().for_each(|token| replaced.entry(&token.name).or_default().push(token));
        for token in wanted.list() {
            if plan.result.find(&token.hash).is_none() {
                plan.add(&token.name, CredentialChange::CreateToken(Token::clone(&token)));
            }
            // The token follows its successor directly, so that few states between two log entries lack it.
            for old in replaced.remove(token.name.as_str()).unwrap_or_default() {
                if plan.result.find(&token.hash).is_some() && plan.result.find(&old.hash).is_none() {
                    plan.add(&old.name, CredentialChange::AddReplacedToken(old.clone()));
                }
            }
        }
        plan
    }

    fn remove_from_users(&mut self, source: &Users, has_passwords: bool) {
        for (name, user) in self.result.users().clone().users() {
            let Some(wanted) = source.users().get(name) else {
                self.change(UserChange::DeleteUser { name: name.clone() });
                continue;
            };
            for role in user.roles.difference(&wanted.roles) {
                self.change(UserChange::RevokeRole { user: name.clone(), role: role.clone() });
            }
            if has_passwords && user.password != wanted.password {
                self.change(UserChange::SetPassword {
                    name: name.clone(),
                    password: wanted.password.clone(),
                });
            }
        }
    }

    fn remove_from_roles(&mut self, source: &Users) {
        for (name, role) in self.result.users().clone().roles() {
            let Some(wanted) = source.roles().get(name) else {
                self.change(UserChange::DeleteRole { name: name.clone() });
                continue;
            };
            if role.monitor && !wanted.monitor {
                self.change(UserChange::SetMonitor { role: name.clone(), is_granted: false });
            }
            for old in role.permissions.iter().filter(|old| !wanted.permissions.contains(old)) {
                let (role, key, end) = (name.clone(), old.key.clone(), old.end.clone());
                self.change(UserChange::RevokePermission { role, key, end });
            }
        }
    }

    fn add_roles(&mut self, source: &Users) {
        for (name, wanted) in source.roles() {
            let known = self.result.users().roles().get(name).cloned();
            if known.is_none() {
                self.change(UserChange::AddRole { name: name.clone() });
            }
            if wanted.monitor && known.as_ref().is_none_or(|known| !known.monitor) {
                self.change(UserChange::SetMonitor { role: name.clone(), is_granted: true });
            }
            for permission in &wanted.permissions {
                if known.as_ref().is_none_or(|known| !known.permissions.contains(permission)) {
                    self.change(UserChange::GrantPermission {
                        role: name.clone(),
                        permission: permission.clone(),
                    });
                }
            }
        }
    }

    fn add_users(&mut self, source: &Users) {
        for (name, wanted) in source.users() {
            let known = self.result.users().users().get(name).cloned();
            if known.is_none() {
                self.change(UserChange::AddUser { name: name.clone(), password: wanted.password.clone() });
            }
            for role in &wanted.roles {
                if known.as_ref().is_none_or(|known| !known.roles.contains(role)) {
                    self.change(UserChange::GrantRole { user: name.clone(), role: role.clone() });
                }
            }
        }
    }

    fn change(&mut self, change: UserChange) {
        let name = change.names()[0].to_owned();
        self.add(&name, CredentialChange::Users(change));
    }

    fn add(&mut self, name: &str, change: CredentialChange) {
        match change.apply(&mut self.result) {
            true => self.changes.push(change),
            false => drop(self.left_out.insert(name.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::token_hash;
    use crate::credentials::Credential;
    use crate::users::{PasswordHash, Permission, Rights, ROOT};

    fn token(name: &str, secret: &str) -> Token {
        Token { name: name.into(), hash: token_hash(secret), grants: Grants::default(), expires_ms: None }
    }

    /// Few names, so that tokens and users take them from each other.
    fn change((kind, first, second): (u8, usize, usize)) -> CredentialChange {
        let [name, other] = [first, second].map(|number| ["a", "b", ROOT][number].to_owned());
        let (password, key) = ((second > 0).then(|| PasswordHash(other.clone())), vec![1 + kind % 2]);
        CredentialChange::Users(match kind {
            0 => return CredentialChange::CreateToken(token(&name, &format!("{name}{other}"))),
            1 => return CredentialChange::RevokeToken { name },
            2 => UserChange::AddUser { name, password },
            3 => UserChange::DeleteUser { name },
            4 => UserChange::SetPassword { name, password },
            5 => UserChange::GrantRole { user: name, role: other },
            6 => UserChange::RevokeRole { user: name, role: other },
            7 => UserChange::AddRole { name },
            8 => UserChange::DeleteRole { name },
            9 => UserChange::RevokePermission { role: name, key, end: Vec::new() },
            10 => UserChange::SetMonitor { role: name, is_granted: second > 0 },
            _ => {
                let rights = [Rights::Read, Rights::Write, Rights::ReadWrite][second];
                UserChange::GrantPermission {
                    role: name,
                    permission: Permission { key, end: Vec::new(), rights },
                }
            }
        })
    }

    fn take(local: &mut Tokens, taken: &mut TakenCredentials, source: &Tokens) -> BTreeSet<String> {
        let plan = CredentialPlan::new(local, taken, source);
        taken.apply(&plan.changes, local);
        assert_eq!(CredentialPlan::new(local, taken, source).changes, []);
        plan.left_out
    }

    proptest! {
        #[test]
        fn one_plan_gives_the_credentials_of_the_source_and_keeps_the_own_tokens(
            rounds in prop::collection::vec(prop::collection::vec((0..13u8, 0..3usize, 0..3usize), 0..40), 1..6),
        ) {
            let (mut source, mut local) = (Tokens::default(), Tokens::from_iter([token("own", "own")]));
            let mut taken = TakenCredentials { has_passwords: true, ..TakenCredentials::default() };
            for round in rounds {
                for drawn in round {
                    change(drawn).apply(&mut source);
                }
                prop_assert!(take(&mut local, &mut taken, &source).is_empty());
                let mut others = local.clone();
                others.revoke("own");
                prop_assert!(local.named("own").is_some() && Credential::all(&others).eq(Credential::all(&source)));
            }
        }
    }

    #[test]
    fn an_own_token_keeps_its_name_unless_it_is_that_of_the_source() {
        let join = Token { grants: Grants { join: true, ..Grants::default() }, ..token("join", "join") };
        let mut source = Tokens::from_iter([token("ops", "theirs"), token("both", "both"), join]);
        source.change_users(&UserChange::AddUser { name: "ada".into(), password: None });
        let own = [token("ops", "ours"), token("ada", "ada")];
        let mut local = Tokens::from_iter(own.iter().cloned().chain([token("both", "both")]));
        let mut taken = TakenCredentials::default();
        assert_eq!(Vec::from_iter(take(&mut local, &mut taken, &source)), ["ada", "ops"]);
        source.revoke("both");
        take(&mut local, &mut taken, &source);
        assert_eq!(local, Tokens::from_iter(own));
    }
}
