//! The flags of the commands that make a data directory the first one of a new cluster.

use std::ffi::OsString;

use clap::Parser;
use vaultdb_config::Config;
use vaultdb_kv::limits::BUMP_REVISION_MAX;

use crate::commands::node_args::NodeArgs;
use crate::failure::Failure;

#[derive(Debug, Parser)]
pub struct NewClusterArgs {
    /// How many revisions the new cluster skips after the old one's [default: up to the Unix time in microseconds]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=BUMP_REVISION_MAX))]
    bump_revision: Option<u64>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug)]
pub struct NewCluster {
    pub bump_revision: Option<u64>,
    pub config: Config,
}

impl NewClusterArgs {
    /// # Errors
    /// [`Failure::Usage`].
    pub fn check(self, env: Vec<(OsString, OsString)>) -> Result<NewCluster, Failure> {
        let config = self.node.config(env)?;
        if config.inmem {
            return Err(Failure::usage(
                "this command writes a data directory, and a node with -inmem has none",
            ));
        }
        Ok(NewCluster { bump_revision: self.bump_revision, config })
    }
}
