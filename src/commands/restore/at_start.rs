//! The settings `restore_*`, with which a new node does what `vaultdb restore` does, and then runs.
//!
//! Invariant: their files and values are read only for a restore, so they never stop a node that has its data.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::ZonedDateTime;
use vaultdb_config::Config;
use vaultdb_consensus::bootstrap::Restorer;
use vaultdb_etcd_data::DataDirectory;
use vaultdb_kv::moment::parse_typed;
use vaultdb_kv::{ClusterSecrets, NodeMode};

use super::command::{convert_etcd, RestoreReport, StateArgs};
use super::credentials::CredentialArgs;
use crate::commands::backup::failed_at;
use crate::etcd_layout::Layout;
use crate::failure::Failure;

/// Follows errors that may name a flag of `vaultdb restore`.
const FLAGS_OF_A_NODE: &str =
    "\nA node has other names for these flags: give --restore-identity for --identity, --restore-to for --to, \
     and --restore-cluster for --cluster. For a flag that a node lacks, run `vaultdb restore`";
const VARIABLES: &str =
    "\nIn etcd mode, these flags are variables: set VAULTDB_RESTORE_IDENTITY for --identity, VAULTDB_RESTORE_TO for --to, \
     and VAULTDB_RESTORE_CLUSTER for --cluster. Other flags need `vaultdb restore`: see docs/operate/restore.md";

#[derive(Debug)]
struct RestoreAtStart {
    place: PathBuf,
    config: Config,
    /// `90m` counts from here, however long the node waits for the others.
    started: ZonedDateTime,
}

/// `None` without `restore_from`.
pub fn restorer(config: &Config) -> Option<Arc<dyn Restorer>> {
    let place = config.restore_from.clone()?;
    Some(Arc::new(RestoreAtStart { place, config: config.clone(), started: ZonedDateTime::now() }))
}

/// Converts the data of the etcd whose place the node takes, whatever the settings `restore_*` say.
pub fn takeover(config: &Config, layout: &Layout) -> Arc<dyn Restorer> {
    Arc::new(Takeover { config: config.clone(), layout: layout.clone() })
}

#[derive(Debug)]
struct Takeover {
    config: Config,
    layout: Layout,
}

impl Restorer for Takeover {
    fn restore(&self, dir: &Path, _secrets: Option<&ClusterSecrets>) -> Result<(), String> {
        let Layout { dir: etcd_dir, wal_dir, .. } = &self.layout;
        let config = Config { data_dir: dir.into(), ..self.config.clone() };
        let data = DataDirectory::open_with(etcd_dir, wal_dir.as_deref()).map_err(failed_at(etcd_dir));
        let report = data.and_then(|data| convert_etcd(&config, &self.layout.database(), &data.database));
        report.map(log_report).map_err(|failure| format!("cannot restore: {failure}"))
    }
}

impl RestoreAtStart {
    fn write(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<RestoreReport, Failure> {
        let config = Config { data_dir: dir.into(), ..self.config.clone() };
        let to = config.restore_to.as_deref().map(|text| parse_typed(text, &self.started)).transpose();
        let state = StateArgs {
            place: self.place.clone(),
            to: to.map_err(|reason| Failure::usage(format!("flag --to: {reason}")))?,
            identity: config.restore_identity.clone(),
            cluster_id: config.restore_cluster.clone(),
            allow_incomplete: false,
            credentials: CredentialArgs::default(),
        };
        let started_ms = self.started.timestamp().as_millisecond().cast_unsigned();
        state.check(started_ms)?.write(&config, None, secrets)
    }
}

impl Restorer for RestoreAtStart {
    fn restore(&self, dir: &Path, secrets: Option<&ClusterSecrets>) -> Result<(), String> {
        let report = self.write(dir, secrets).map_err(|failure| {
            let hint = match self.config.mode {
                _ if !matches!(failure, Failure::Usage(_) | Failure::ArchiveChoice(_)) => "",
                NodeMode::Native => FLAGS_OF_A_NODE,
                NodeMode::Etcd => VARIABLES,
            };
            format!("cannot restore: {failure}{hint}")
        })?;
        log_report(report);
        Ok(())
    }
}

/// The node logs the id of its cluster later, once that is final.
fn log_report(RestoreReport { restored, facts, warnings }: RestoreReport) {
    log::info!("restored from {}, revisions continue from: {}", facts.join(", "), restored.revision);
    warnings.iter().for_each(|warning| log::warn!("warning: {warning}"));
}
