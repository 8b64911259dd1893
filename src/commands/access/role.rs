//! `vaultdb role`: manages the roles of a secure cluster, and their permissions.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde_json::json;
use vaultdb_client::{Cluster, Permission, Rights, RoleInfo, Scope, Users};
use vaultdb_kv::access::GrantWords;
use vaultdb_kv::users::ROOT;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{confirm_unless, show_key};
use crate::failure::Failure;

const WORDS: GrantWords = GrantWords { all: "--all", literal: "--literal" };
const MONITORING: &str = "read metrics and the cluster view";

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct RoleArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the roles with their permissions; this is the default.
    #[command(alias = "ls")]
    List,
    /// Shows the permissions of a role.
    #[command(alias = "get")]
    Show { name: String },
    /// Adds a role, which has no permissions yet.
    Add { name: String },
    /// Removes a role, and takes it from all users.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        name: String,
        /// Do not ask, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Gives a permission to a role, in place of the one for the same keys.
    Grant {
        name: String,
        /// Writing does not include reading
        #[arg(required_unless_present = "monitor", conflicts_with = "monitor")]
        rights: Option<RightsName>,
        #[command(flatten)]
        scope: ScopeArgs,
        /// A * in a key or prefix is meant as that character
        #[arg(long)]
        literal: bool,
    },
    /// Takes the permission for exactly these keys from a role.
    Revoke {
        name: String,
        #[command(flatten)]
        scope: ScopeArgs,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RightsName {
    Read,
    Write,
    Readwrite,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("keys").required(true).args(["key", "prefix", "start", "all", "monitor"]))]
struct ScopeArgs {
    /// One key
    #[arg(long)]
    key: Option<OsString>,
    /// The keys with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// The keys from this one on
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// All keys
    #[arg(long)]
    all: bool,
    /// With --start or --all: only the keys below this one
    #[arg(long, value_name = "KEY", conflicts_with_all = ["key", "prefix", "monitor"])]
    end: Option<OsString>,
    /// No keys, but metrics and the cluster view
    #[arg(long)]
    monitor: bool,
}

impl ScopeArgs {
    /// Returns `None` for `--monitor`.
    fn checked(self, is_literal: bool) -> Result<Option<Scope>, Failure> {
        let given = [self.key, self.prefix, self.start, self.end];
        let (flag, scope) = match given.map(|text| text.map(|text| Bytes::from(text.into_vec()))) {
            [Some(key), ..] => ("--key", Scope::Key(key)),
            [_, Some(prefix), ..] => ("--prefix", Scope::Prefix(prefix)),
            [.., Some(start), end] => ("--start", Scope::Range { start, end }),
            [.., end] => return Ok(self.all.then(|| Scope::below(end))),
        };
        let checked = WORDS.check(scope.beginning(), is_literal);
        checked.map_err(|reason| Failure::usage(format!("flag {flag}: {reason}")))?;
        Ok(Some(scope))
    }
}

impl RoleArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let (users, output) = (cluster.users(), self.cluster.output);
        let done = match self.action.unwrap_or(Action::List) {
            Action::List => {
                let all = users.roles().await?;
                return output.print_lines(all.iter().map(describe), &json!({ "roles": all }));
            }
            Action::Show { name } => {
                let role = users.role(&name).await?;
                return output.print(&describe(&role), &role);
            }
            Action::Add { name } => {
                users.add_role(&name).await?;
                format!("role {name} is added")
            }
            Action::Remove { name, yes } => {
                confirm_unless(yes, &format!("remove the role {name}, which all its users lose"))?;
                users.remove_role(&name).await?;
                format!("role {name} is removed")
            }
            Action::Grant { name, rights, scope, literal } => {
                let on_keys = rights.zip(scope.checked(literal)?);
                format!("role {name} may {}", grant(&users, &name, on_keys, literal).await?)
            }
            // A revocation that names no permission fails, so a `*` leaves no doubt.
            Action::Revoke { name, scope } => match scope.checked(true)? {
                Some(scope) => {
                    users.revoke_permission(&name, &scope).await?;
                    format!("role {name} has lost its permission for {}", describe_scope(&scope))
                }
                None => {
                    users.revoke_monitor(&name).await?;
                    format!("role {name} has lost its permission to {MONITORING}")
                }
            },
        };
        output.print(&done, &json!({ "done": true }))
    }
}

/// Grants rights on keys, or without any the grant `monitor`. Returns what the role may do with it.
async fn grant(
    users: &Users,
    role: &str,
    on_keys: Option<(RightsName, Scope)>,
    is_literal: bool,
) -> Result<String, Failure> {
    let Some((rights, scope)) = on_keys else {
        users.grant_monitor(role).await?;
        return Ok(MONITORING.into());
    };
    let rights = match rights {
        RightsName::Read => Rights::Read,
        RightsName::Write => Rights::Write,
        RightsName::Readwrite => Rights::ReadWrite,
    };
    let permission = Permission { rights, scope };
    match is_literal {
        true => users.grant_literal_permission(role, &permission).await?,
        false => users.grant_permission(role, &permission).await?,
    }
    Ok(describe_permission(&permission))
}

fn describe(RoleInfo { name, permissions, monitor }: &RoleInfo) -> String {
    let all =
        Vec::from_iter(permissions.iter().map(describe_permission).chain(monitor.then(|| "monitor".into())));
    let allowed = match &all[..] {
        _ if name == ROOT => "everything".to_owned(),
        [] => "no permissions".to_owned(),
        all => all.join(", "),
    };
    format!("{}: {allowed}", show_key(name.as_bytes()))
}

fn describe_permission(Permission { rights, scope }: &Permission) -> String {
    let verb = match rights {
        Rights::Read => "read",
        Rights::Write => "write",
        Rights::ReadWrite => "read and write",
    };
    format!("{verb} {}", describe_scope(scope))
}

fn describe_scope(scope: &Scope) -> String {
    let quote = |key: &[u8]| match str::from_utf8(key) {
        Ok(text) => format!("{text:?}"),
        Err(_) => show_key(key),
    };
    match scope {
        _ if scope.stored() == Scope::all().stored() => "all keys".to_owned(),
        Scope::Key(key) => format!("the key {}", quote(key)),
        Scope::Prefix(prefix) => format!("the prefix {}", quote(prefix)),
        Scope::Range { start, end: None } => format!("from {} on", quote(start)),
        Scope::Range { start, end: Some(end) } => format!("from {} to before {}", quote(start), quote(end)),
    }
}
