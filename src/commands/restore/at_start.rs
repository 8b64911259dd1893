//! The settings `restore_*`, with which a new node does what `vaultdb restore` does, and then runs.
//!
//! Invariant: their files and values are read only for a restore, so they never stop a node that has its data.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Zoned;
use vaultdb_config::Config;
use vaultdb_consensus::bootstrap::Restorer;
use vaultdb_kv::moment::parse_typed;
use vaultdb_kv::ClusterSecrets;

use super::command::StateArgs;
use super::credentials::CredentialArgs;
use crate::failure::Failure;

/// Follows errors that name a flag of `vaultdb restore`.
const FLAGS_OF_A_NODE: &str = " (for a node: --restore-identity, --restore-to, --restore-cluster)";

#[derive(Debug)]
struct RestoreAtStart {
    place: PathBuf,
    config: Config,
    bump_revision: Option<u64>,
    /// `90m` counts from here, however long the node waits for the others.
    started: Zoned,
}

/// `None` without `restore_from`. `bump_revision` is that of `vaultdb restore`.
pub fn restorer(config: &Config, bump_revision: Option<u64>) -> Option<Arc<dyn Restorer>> {
    let place = config.restore_from.clone()?;
    Some(Arc::new(RestoreAtStart { place, config: config.clone(), bump_revision, started: Zoned::now() }))
}

impl RestoreAtStart {
    fn write(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<String, Failure> {
        let config = Config { data_dir: dir.into(), ..self.config.clone() };
        let to = config.restore_to.as_deref().map(|text| parse_typed(text, &self.started)).transpose();
        let state = StateArgs {
            place: self.place.clone(),
            to: to.map_err(|reason| Failure::usage(format!("flag --to: {reason}")))?,
            identity: config.restore_identity.clone(),
            cluster_id: config.restore_cluster.clone(),
            credentials: CredentialArgs::default(),
        };
        let started_ms = self.started.timestamp().as_millisecond().cast_unsigned();
        state.check(started_ms)?.write(&config, self.bump_revision, secrets)
    }
}

impl Restorer for RestoreAtStart {
    fn restore(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<(), String> {
        log::info!("all nodes are empty: restoring");
        let report = self.write(dir, secrets).map_err(|failure| {
            let hint = if failure.to_string().contains(" --") { FLAGS_OF_A_NODE } else { "" };
            format!("cannot restore: {failure}{hint}")
        })?;
        let (warnings, facts): (Vec<_>, Vec<_>) =
            report.lines().partition(|line| line.starts_with("warning: "));
        log::info!("restored from {}", facts.join(", "));
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        Ok(())
    }
}
