//! The settings of the cluster as this node follows them.
//!
//! Invariant: a node's own flag counts while the cluster has no value, as before the cluster version that replicates them.

use vaultdb_kv::settings::{Origin, Setting, SettingValue, SettingValues, Settings};

/// Checks a value that an operator wants to set. The error says what is wrong with it.
pub type ParseSetting = fn(Setting, &str) -> Result<SettingValue, String>;

/// What this node knows of the settings without its cluster.
#[derive(Debug, Clone)]
pub struct LocalSettings {
    /// Those that it was started with.
    pub flags: SettingValues,
    pub defaults: SettingValues,
    pub parse: ParseSetting,
}

impl Default for LocalSettings {
    fn default() -> Self {
        let parse: ParseSetting = |_, _| Err("cannot be changed on this node".into());
        Self { flags: SettingValues::new(), defaults: SettingValues::new(), parse }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingStatus {
    pub setting: Setting,
    pub value: SettingValue,
    /// `None` for the default.
    pub origin: Option<Origin>,
    /// The members that were started with another value.
    pub differing_flags: Vec<(String, SettingValue)>,
}

impl LocalSettings {
    /// In the order of [`Setting::ALL`].
    pub(crate) fn status(&self, cluster: &Settings) -> [SettingStatus; Setting::ALL.len()] {
        Setting::ALL.map(|setting| {
            let (value, origin) = match (cluster.get(setting), self.flags.get(&setting)) {
                (Some((value, origin)), _) => (value, Some(*origin)),
                (None, Some(flag)) => (flag, Some(Origin::Flag)),
                (None, None) => (self.defaults.get(&setting).unwrap_or(&SettingValue::Off), None),
            };
            let differing =
                cluster.differing_flags(setting).map(|(node, flag)| (node.to_owned(), flag.clone()));
            SettingStatus { setting, value: value.clone(), origin, differing_flags: differing.collect() }
        })
    }

    /// Whether this node has a flag that may still change a value, because the cluster has not heard of it.
    pub(crate) fn is_unsettled(&self, cluster: &Settings, node: &str) -> bool {
        self.flags.iter().any(|(setting, flag)| {
            let may_change = matches!(cluster.get(*setting), Some((value, Origin::Flag)) if value != flag);
            may_change && cluster.flag_of(node, *setting) != Some(flag)
        })
    }
}
