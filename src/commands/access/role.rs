//! `vaultdb role`: manages the roles of a secure cluster, and their permissions.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde_json::json;
use vaultdb_client::{Cluster, Permission, Rights, RoleInfo, Scope};
use vaultdb_kv::users::ROOT;

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{confirm_unless, show_key};
use crate::failure::Failure;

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
        rights: RightsName,
        #[command(flatten)]
        scope: ScopeArgs,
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
#[command(group = ArgGroup::new("keys").required(true).args(["key", "prefix", "start"]))]
struct ScopeArgs {
    /// One key
    #[arg(long)]
    key: Option<OsString>,
    /// The keys with this prefix; "" means all keys
    #[arg(long)]
    prefix: Option<OsString>,
    /// The keys from this one on
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// With --start: only the keys below this one
    #[arg(long, value_name = "KEY", conflicts_with_all = ["key", "prefix"])]
    end: Option<OsString>,
}

impl From<ScopeArgs> for Scope {
    fn from(ScopeArgs { key, prefix, start, end }: ScopeArgs) -> Self {
        match [key, prefix, start, end].map(|given| given.map(|text| text.into_vec().into())) {
            [Some(key), ..] => Scope::Key(key),
            [_, Some(prefix), ..] => Scope::Prefix(prefix),
            [.., start, end] => Scope::Range { start: start.expect("clap requires one of the three"), end },
        }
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
            Action::Grant { name, rights, scope } => {
                let rights = match rights {
                    RightsName::Read => Rights::Read,
                    RightsName::Write => Rights::Write,
                    RightsName::Readwrite => Rights::ReadWrite,
                };
                let permission = Permission { rights, scope: scope.into() };
                users.grant_permission(&name, &permission).await?;
                format!("role {name} may {}", describe_permission(&permission))
            }
            Action::Revoke { name, scope } => {
                let scope = scope.into();
                users.revoke_permission(&name, &scope).await?;
                format!("role {name} has lost its permission for {}", describe_scope(&scope))
            }
        };
        output.print(&done, &json!({ "done": true }))
    }
}

fn describe(RoleInfo { name, permissions }: &RoleInfo) -> String {
    let allowed = match &permissions[..] {
        _ if name == ROOT => "everything".to_owned(),
        [] => "no permissions".to_owned(),
        all => all.iter().map(describe_permission).collect::<Vec<_>>().join(", "),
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
        Scope::Key(key) => format!("the key {}", quote(key)),
        Scope::Prefix(prefix) if prefix.is_empty() => "all keys".to_owned(),
        Scope::Prefix(prefix) => format!("the prefix {}", quote(prefix)),
        Scope::Range { start, end: None } => format!("from {} on", quote(start)),
        Scope::Range { start, end: Some(end) } => format!("from {} to before {}", quote(start), quote(end)),
    }
}
