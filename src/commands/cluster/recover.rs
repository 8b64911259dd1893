//! `vaultdb recover --force-new-cluster`: a new cluster from one survivor's data directory. Says what may be lost, and
//! asks before it changes anything.

use std::ffi::OsString;

use clap::Parser;
use vaultdb_config::Config;
use vaultdb_consensus::offline::{Survivor, SurvivorFacts};
use vaultdb_kv::MemberAddr;
use vaultdb_storage::LogId;

use crate::commands::cluster::check::{find_data, show_entry};
use crate::commands::node_args::NewClusterArgs;
use crate::commands::output::{confirm, print};
use crate::data_dir_lock::DataDirLock;
use crate::failure::Failure;
use crate::memory::Memory;
use crate::node_options::{log_options, member_addr, store_options};

const USAGE: &str = "vaultdb recover --force-new-cluster -id NAME [FLAGS] <data-dir>";
const ABOUT: &str = "Creates a new cluster from one surviving node";
const AFTER_HELP: &str = "\
Use this only if a majority of the voters is lost permanently. First stop all nodes, choose the survivor
with the highest last_log, and copy its data directory.

The survivor becomes the only member of a new cluster, with everything in its store and its log.
Acknowledged writes that it never received are lost. Other nodes must join with empty directories.
New revisions start at a number that the clock gives, so this machine's clock must be right.

The node keeps its addresses unless you pass -haddr, -raddr or the --advertise flags. If the command is
interrupted, run it again.

Exit codes: 0 done, 2 usage or configuration, 70 the data is damaged, 1 anything else.";
const NEXT_STEPS: &str =
    "Start the node without -join; then empty the directories of the others and let them join it.";
const NEXT_STEPS_IN_ETCD_MODE: &str =
    "Start the node; then empty the directory of each other member, run `etcdctl member add`, and start it.";

#[derive(Debug, Parser)]
#[command(about = ABOUT, override_usage = USAGE, after_help = AFTER_HELP)]
pub struct RecoverArgs {
    /// Required: leave the old cluster permanently
    #[arg(long, required = true)]
    force_new_cluster: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    cluster: NewClusterArgs,
}

impl RecoverArgs {
    pub fn run(self, env: Vec<(OsString, OsString)>) -> Result<(), Failure> {
        let bump_revision = self.cluster.bump_revision;
        let mut config = self.cluster.config(env)?;
        if !config.data_dir.is_dir() {
            // Taking the lock would create it.
            return Err(Failure::Other(format!(
                "{} is not a directory: give the data directory of a surviving node",
                config.data_dir.display()
            )));
        }
        let etcd_mode_dir = find_data(&config.data_dir).filter(|found| *found != config.data_dir);
        let next_steps = if etcd_mode_dir.is_some() { NEXT_STEPS_IN_ETCD_MODE } else { NEXT_STEPS };
        config.data_dir = etcd_mode_dir.unwrap_or(config.data_dir);
        let shares = Memory::of(&config)?.shares;
        let _lock = DataDirLock::pin(&mut config.data_dir)?;
        let store = store_options(&shares);
        let log = log_options(&config, &shares);
        let survivor = Survivor::open(&config.data_dir, &config.id, store, log)?;
        let addr = address(&config, survivor.facts());
        let is_converted = survivor.facts().is_converted;
        if is_converted {
            print("The directory is converted, as by the start of a node: release 0.1.0 cannot open it any more.\n")?;
        }
        print(explain(survivor.facts(), &addr))?;
        if !self.yes && !confirm("leave the old cluster permanently")? {
            return Err(Failure::Other(format!(
                "nothing {}was changed: answer yes, or pass --yes, to create the new cluster",
                if is_converted { "else " } else { "" }
            )));
        }
        let cluster_id = survivor.force_new_cluster(&addr, bump_revision)?;
        print(format!("new cluster_id: {cluster_id}\n{next_steps}\n"))
    }
}

/// The address that the old cluster knew, where no other is configured.
fn address(config: &Config, facts: &SurvivorFacts) -> MemberAddr {
    let default = Config::default();
    let Some(known) = facts.addr.clone() else {
        return member_addr(config);
    };
    let given = |given: &String, default: &String, known: String| match given == default {
        true => known,
        false => given.clone(),
    };
    MemberAddr {
        raft: given(&config.advertise_raddr, &default.raddr, known.raft),
        http: given(&config.advertise_haddr, &default.haddr, known.http),
    }
}

fn explain(facts: &SurvivorFacts, addr: &MemberAddr) -> String {
    let member = |(name, votes): &(String, bool)| match votes {
        true => name.clone(),
        false => format!("{name} (learner)"),
    };
    let members: Vec<String> = facts.members.iter().map(member).collect();
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let unconfirmed = index(facts.last_log).saturating_sub(index(facts.committed));
    let last = show_entry(facts.last_log);
    let begun = facts
        .begun
        .as_ref()
        .map_or(String::new(), |id| format!("Resuming an interrupted recovery with new cluster_id {id}.\n"));
    let damage = facts
        .damage
        .as_ref()
        .map_or(String::new(), |damage| format!("Damaged: {damage}. Only data that verify are used.\n"));
    format!(
        "cluster_id: {}\nnode: {} (id {}), raft {}, http {}\nmembers: {}\ncommitted: {}\n\
         last_log: {last}\n\
         Kept: everything up to entry {last}, including {unconfirmed} entries that may not have been \
         committed. Writes with an unknown outcome may take effect.\n\
         May be lost: every write that the others acknowledged after entry {last}. This node cannot know \
         whether there are any.\n{damage}{begun}",
        facts.cluster_id,
        facts.name,
        facts.node_id,
        addr.raft,
        addr.http,
        members.join(", "),
        show_entry(facts.committed),
    )
}
