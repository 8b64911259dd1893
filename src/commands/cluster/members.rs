//! `vaultdb members` and `vaultdb leader`.

use clap::{Args, Subcommand};
use serde_json::Value;
use vaultdb_client::Cluster;
use vaultdb_kv::member::check_node_name;
use vaultdb_kv::BadInput;

use crate::commands::client_args::ClusterArgs;
use crate::commands::cluster::status;
use crate::commands::output::{confirm_unless, show_key};
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct MembersArgs {
    #[command(subcommand)]
    action: Option<MembersAction>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum MembersAction {
    /// Lists the members; this is the default.
    #[command(alias = "ls")]
    List,
    /// Removes a node from the cluster, which stops it.
    #[command(alias = "rm")]
    Remove {
        /// The name of the node
        #[arg(value_parser = parse_name)]
        name: String,
        /// Do not ask, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Makes a learner a voter.
    Promote {
        /// The name of the node
        #[arg(value_parser = parse_name)]
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct LeaderArgs {
    #[command(subcommand)]
    action: Option<LeaderAction>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum LeaderAction {
    /// Transfers leadership to another voter.
    Move {
        /// The name of the new leader [default: the leader chooses]
        #[arg(value_parser = parse_name)]
        name: Option<String>,
    },
}

fn parse_name(name: &str) -> Result<String, BadInput> {
    check_node_name(name).map(|()| name.to_owned())
}

impl MembersArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let output = self.cluster.output;
        match self.action.unwrap_or(MembersAction::List) {
            MembersAction::List => status::members(cluster, output).await,
            MembersAction::Remove { name, yes } => {
                let action =
                    format!("remove {name}, which can then return only with an empty data directory");
                confirm_unless(yes, &action)?;
                let answer: Value = cluster.remove_member(&name).await?;
                output.print(&format!("{name} is removed"), &answer)
            }
            MembersAction::Promote { name } => {
                let answer: Value = cluster.promote_member(&name).await?;
                let when = if answer["changed"] == true { "now" } else { "already" };
                output.print(&format!("{name} is {when} a voter"), &answer)
            }
        }
    }
}

impl LeaderArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let Some(LeaderAction::Move { name }) = self.action else {
            return status::leader(cluster, self.cluster.output).await;
        };
        let answer: Value = cluster.move_leader(name.as_deref()).await?;
        let leader = show_key(answer["leader"].as_str().unwrap_or("another node").as_bytes());
        self.cluster.output.print(&format!("{leader} is the leader"), &answer)
    }
}
