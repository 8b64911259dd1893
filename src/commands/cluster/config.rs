//! `vaultdb config`: shows and changes the settings of the cluster.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::Value;
use vaultdb_client::Cluster;
use vaultdb_kv::settings::Setting;
use vaultdb_web::status_json::{SettingView, SettingsView};

use crate::commands::client_args::ClusterArgs;
use crate::commands::output::{for_text, remark};
use crate::failure::Failure;

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct ConfigArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the settings, or prints the value of one; this is the default.
    Get {
        /// The name of the setting
        name: Option<String>,
    },
    /// Changes settings, all in one step.
    Set {
        /// Names and values in turn, such as backup_retention 30d; backup_to and backup_recipient also take off
        #[arg(required = true, value_name = "NAME VALUE")]
        pairs: Vec<String>,
    },
    /// Leaves settings to the flags of the nodes again, or to their defaults.
    Reset {
        /// The names of the settings
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

pub struct ArchiveLocation {
    pub url: String,
    pub is_encrypted: bool,
}

/// `None` if the cluster has no archive, or does not show its settings to this caller.
pub async fn archive_location(cluster: &Cluster) -> Option<ArchiveLocation> {
    let SettingsView { settings } = cluster.settings().get().await.ok()?;
    let value = |wanted: Setting| {
        settings.iter().find(|setting| setting.name == wanted.name() && setting.value != "off")
    };
    Some(ArchiveLocation {
        url: value(Setting::BackupTo)?.value.clone(),
        is_encrypted: value(Setting::BackupRecipient).is_some(),
    })
}

impl ConfigArgs {
    pub async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let action = self.action.unwrap_or(Action::Get { name: None });
        let values = action.values().map_err(Failure::usage)?;
        let answer: Value = match action {
            Action::Get { .. } => cluster.settings().get().await?,
            Action::Set { .. } | Action::Reset { .. } => cluster.settings().change(&values).await?,
        };
        let mut settings = for_text::<SettingsView>(&answer)?.settings;
        settings.retain(|setting| values.is_empty() || values.contains_key(&*setting.name));
        let line = |SettingView { name, value, origin, .. }: &SettingView| match action {
            Action::Get { name: Some(_) } => value.clone(),
            _ => format!("{name} = {value} ({origin})"),
        };
        self.cluster.output.print(&settings.iter().map(line).collect::<Vec<_>>().join("\n"), &answer)?;
        settings.iter().flat_map(SettingView::differences).for_each(|difference| remark(&difference));
        if matches!(values.get(Setting::BackupTo.name()), Some(Some(location)) if *location != "off") {
            remark("`vaultdb status` shows whether a node can write to the archive");
            remark(
                "a restore needs the archive's URL and credentials, its private key if it is encrypted, and the cluster secret: \
                 keep copies outside the cluster",
            );
        }
        Ok(())
    }
}

impl Action {
    /// The settings that it names, each with its new value if it has one.
    fn values(&self) -> Result<BTreeMap<&str, Option<&str>>, String> {
        let given: Vec<(&String, Option<&str>)> = match self {
            Self::Get { name } => name.iter().map(|name| (name, None)).collect(),
            Self::Reset { names } => names.iter().map(|name| (name, None)).collect(),
            Self::Set { pairs } if pairs.len().is_multiple_of(2) => {
                pairs.chunks(2).map(|pair| (&pair[0], Some(&*pair[1]))).collect()
            }
            Self::Set { .. } => {
                return Err("give a value after each name: config set backup_retention 30d".into())
            }
        };
        let mut values = BTreeMap::new();
        for (name, value) in given {
            let setting = Setting::named(&name.replace('-', "_"))
                .map_err(|names| format!("unknown setting: {names}"))?;
            if values.insert(setting.name(), value).is_some() {
                return Err(format!(
                    "{} is named twice; separate several recipients with commas",
                    setting.name()
                ));
            }
        }
        Ok(values)
    }
}
