//! An archive as its operator uses it: the settings of the nodes, and the commands that read it.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::core::backup::restore_args;
use crate::support::commands::fails;
use crate::support::ledger::{read_state, Ledger, State};
use crate::support::seaweedfs::SeaweedFs;
use crate::support::{vaultdb, Cluster, Plan};

pub struct Archive {
    pub url: String,
    pub variables: Vec<(&'static str, String)>,
}

impl Archive {
    pub fn on(server: &SeaweedFs) -> Self {
        Self { url: server.url("shop"), variables: server.variables() }
    }

    pub fn at(directory: &Path) -> Self {
        Self { url: directory.display().to_string(), variables: Vec::new() }
    }

    /// Adds the backup to a plan.
    pub fn plan(&self, mut plan: Plan, changes_interval: &str) -> Plan {
        plan.flags.push(format!("--backup-to={}", self.url));
        plan.env.extend(self.variables.clone());
        plan.env.push(("VAULTDB_BACKUP_CHANGES_INTERVAL", changes_interval.to_owned()));
        plan
    }

    pub fn one_node(&self) -> Plan {
        self.plan(Plan::nodes(1), "100ms")
    }

    fn command(&self) -> Command {
        let mut command = vaultdb();
        command.envs(self.variables.clone());
        command
    }

    pub fn verify(&self) {
        printed(self.command().args(["backup", "verify", &self.url]));
    }

    /// The restorable revisions around each gap.
    pub fn gaps(&self) -> Vec<(u64, u64)> {
        let listed = printed(self.command().args(["backup", "list", &self.url, "--output=json"]));
        println!("{listed}");
        let listed: Value = serde_json::from_str(&listed).unwrap();
        let end = |point: &Value| point["revision"].as_u64().unwrap();
        let gaps = listed["clusters"][0]["gaps"].as_array().unwrap();
        gaps.iter().map(|gap| (end(&gap["after"]), end(&gap["before"]))).collect()
    }

    /// The command that restores the first node of a cluster that has not started.
    fn restore_command(&self, cluster: &Cluster, flags: &[&str]) -> Command {
        let mut command = self.command();
        command.args(restore_args(cluster, 0, Path::new(&self.url))).args(flags);
        command
    }

    pub fn restore(&self, plan: Plan, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(&plan);
        printed(&mut self.restore_command(&cluster, flags));
        cluster.start_node(0, None);
        cluster.wait_formed();
        cluster
    }

    pub fn restored_state(&self, flags: &[&str]) -> State {
        read_state(self.restore(Plan::nodes(1), flags).port(0))
    }

    pub fn restore_fails(&self, flags: &[&str], named: &[&str]) {
        let cluster = Cluster::prepare(&Plan::nodes(1));
        fails(&mut self.restore_command(&cluster, flags), 1, named);
        for file in fs::read_dir(&cluster.nodes[0].data).into_iter().flatten() {
            assert_eq!(file.unwrap().file_name(), "LOCK", "a restore that is refused writes nothing");
        }
    }

    pub fn check_revision(&self, ledger: &Ledger, revision: u64) {
        let found = ledger.complete(self.restored_state(&["--to", &revision.to_string()]));
        assert_eq!(found, ledger.state_at(revision), "at revision {revision}");
    }

    pub fn check_time(&self, ledger: &Ledger, time_ms: u64) {
        let time = rfc_3339(time_ms);
        let (found, possible) =
            (ledger.complete(self.restored_state(&["--to", &time])), ledger.revisions_at(time_ms));
        let is_possible = possible.clone().any(|revision| ledger.state_at(revision) == found);
        assert!(is_possible, "the state at {time} is that of none of the revisions {possible:?}: {found:?}");
    }

    pub fn check_newest(&self, ledger: &Ledger) {
        self.verify();
        assert_eq!(self.restored_state(&[]), ledger.state_at(ledger.last_revision()));
    }
}

#[track_caller]
pub fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let arguments: Vec<_> = command.get_args().collect();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub fn rfc_3339(time_ms: u64) -> String {
    jiff::Timestamp::from_millisecond(time_ms.try_into().unwrap()).unwrap().to_string()
}
