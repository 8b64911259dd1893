//! The settings that belong to the cluster, as a configuration has them. So a flag and `vaultdb config set` take the same values.

use vaultdb_kv::settings::{Setting, SettingValue};
use vaultdb_kv::text::trim;

use crate::raw::Raw;
use crate::schema::{Config, SETTINGS};

pub fn cluster_setting(config: &Config, setting: Setting) -> SettingValue {
    let text = |text: &str| if text.is_empty() { SettingValue::Off } else { SettingValue::Text(text.into()) };
    match setting {
        Setting::BackupTo => text(&config.backup_to.clone().unwrap_or_default().to_string_lossy()),
        Setting::BackupRecipient => text(&config.backup_recipient.join(",")),
        Setting::BackupInterval => SettingValue::Millis(config.backup_interval),
        Setting::BackupChangesInterval => SettingValue::Millis(config.backup_changes_interval),
        Setting::BackupRetention => SettingValue::Millis(config.backup_retention),
        Setting::HistoryRetention => SettingValue::Millis(config.raft.history.retention_ms),
        Setting::HistoryRevisionsMin => SettingValue::Count(config.raft.history.revisions_min),
        Setting::HistoryBytesMax => SettingValue::Bytes(config.raft.history.bytes_max),
    }
}

/// # Errors
/// What is wrong with the text.
pub fn parse_cluster_setting(setting: Setting, text: &str) -> Result<SettingValue, String> {
    let mut config = Config::default();
    let row = SETTINGS.iter().find(|row| row.key == setting.name()).expect("a node has all settings");
    (row.set)(&mut config, &Raw::Text(trim(text).into()))?;
    Ok(cluster_setting(&config, setting))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_can_be_set() {
        for setting in Setting::ALL {
            let default = cluster_setting(&Config::default(), setting);
            assert_eq!(parse_cluster_setting(setting, &default.to_string()), Ok(default));
            assert!(parse_cluster_setting(setting, "").is_err(), "{setting:?}");
        }
        assert!(parse_cluster_setting(Setting::BackupRetention, "off").is_err());
    }
}
