//! `vaultdb user`: manages the users of a secure cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use vaultdb_client::{Cluster, UserInfo};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{confirm_unless, show_key};
use crate::commands::password::new_password;
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct UserArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the users with their roles; this is the default.
    #[command(alias = "ls")]
    List,
    /// Shows the roles of a user.
    #[command(alias = "get")]
    Show { name: String },
    /// Adds a user, who has no roles yet.
    Add(NewPassword),
    /// Removes a user.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        name: String,
        /// Do not ask, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Changes the password of a user, which ends its sessions; with --user, anybody can change their own.
    Passwd(NewPassword),
    /// Gives a role to a user; the role root allows everything.
    Grant { name: String, role: String },
    /// Takes a role from a user.
    Revoke { name: String, role: String },
}

#[derive(Debug, Args)]
struct NewPassword {
    name: String,
    /// File with the new password [default: a prompt on a terminal, or else standard input]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// The user signs in only with a client certificate
    #[arg(long, conflicts_with = "new_password_file")]
    no_password: bool,
}

impl NewPassword {
    fn read(&self) -> Result<Option<String>, Failure> {
        (!self.no_password).then(|| new_password(&self.name, self.new_password_file.as_deref())).transpose()
    }
}

impl UserArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let (users, output) = (cluster.users(), self.cluster.output);
        let done = match self.action.unwrap_or(Action::List) {
            Action::List => {
                let all = users.list().await?;
                return output.print_lines(all.iter().map(describe), &json!({ "users": all }));
            }
            Action::Show { name } => {
                let user = users.get(&name).await?;
                return output.print(&describe(&user), &user);
            }
            Action::Add(user) => {
                users.add(&user.name, user.read()?.as_deref()).await?;
                format!("user {} is added", user.name)
            }
            Action::Remove { name, yes } => {
                confirm_unless(yes, &format!("remove the user {name}, whose clients lose their access"))?;
                users.remove(&name).await?;
                format!("user {name} is removed")
            }
            Action::Passwd(user) => {
                users.set_password(&user.name, user.read()?.as_deref()).await?;
                format!("user {} has {} password", user.name, if user.no_password { "no" } else { "a new" })
            }
            Action::Grant { name, role } => {
                users.grant_role(&name, &role).await?;
                format!("user {name} has the role {role}")
            }
            Action::Revoke { name, role } => {
                users.revoke_role(&name, &role).await?;
                format!("user {name} no longer has the role {role}")
            }
        };
        output.print(&done, &json!({ "done": true }))
    }
}

fn describe(UserInfo { name, roles, has_password }: &UserInfo) -> String {
    let roles: Vec<_> = roles.iter().map(|role| show_key(role.as_bytes())).collect();
    let roles = if roles.is_empty() { "no roles".to_owned() } else { roles.join(", ") };
    format!("{}: {roles}{}", show_key(name.as_bytes()), if *has_password { "" } else { "; no password" })
}
