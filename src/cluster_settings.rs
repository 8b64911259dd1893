//! Checks the settings of the cluster, from this node's configuration or from an operator, and gives them one form on all nodes.

use std::path::{self, Component, PathBuf};

use vaultdb_actors::LocalSettings;
use vaultdb_archive::{Location, Recipients};
use vaultdb_config::{cluster_setting, parse_cluster_setting, Config};
use vaultdb_kv::settings::{Setting, SettingValue, SettingValues, TEXT_BYTES_MAX};

use crate::failure::Failure;

/// # Errors
/// [`Failure::Usage`].
pub fn local_settings(config: &Config) -> Result<LocalSettings, Failure> {
    if config.backup_to.as_ref().is_some_and(|location| location.to_str().is_none()) {
        return Err(Failure::usage("backup_to is not valid UTF-8"));
    }
    check_not_bucket(config)?;
    let flag = |&setting: &Setting| Ok((setting, normalize(setting, cluster_setting(config, setting))?));
    let flags: Result<SettingValues, String> = config.cluster_flags.iter().map(flag).collect();
    let defaults = Setting::ALL.map(|setting| (setting, cluster_setting(&Config::default(), setting)));
    Ok(LocalSettings { flags: flags.map_err(Failure::usage)?, defaults: defaults.into(), parse })
}

fn check_not_bucket(config: &Config) -> Result<(), Failure> {
    let text = config.backup_to.as_ref().and_then(|location| location.to_str());
    let Some(Ok(location)) = text.map(Location::parse) else { return Ok(()) };
    // A folder that also has the data directory is about to exist.
    if !matches!(&location, Location::Directory(path) if path.iter().next() == config.data_dir.iter().next())
    {
        location.check_not_bucket().map_err(|error| Failure::usage(format!("backup_to: {error}")))?;
        location.creation_notice().iter().for_each(|notice| log::warn!("backup_to: {notice}"));
    }
    Ok(())
}

fn parse(setting: Setting, text: &str) -> Result<SettingValue, String> {
    let value =
        parse_cluster_setting(setting, text).map_err(|reason| format!("{}: {reason}", setting.name()))?;
    let location = value.text().filter(|_| setting == Setting::BackupTo).map(|text| Location::parse(text));
    if let Some(Ok(Location::Directory(path))) = location {
        let has_detour = path.components().any(|part| part == Component::ParentDir);
        if !path.is_absolute() || has_detour || text.contains(char::is_control) {
            return Err("backup_to must be s3://BUCKET/PREFIX, off, or the absolute path of a directory that all nodes share, \
                        without .. or control characters"
                .into());
        }
    }
    normalize(setting, value)
}

/// Nodes compare these texts, and differ in their working directories.
fn normalize(setting: Setting, value: SettingValue) -> Result<SettingValue, String> {
    let Some(text) = value.text() else { return Ok(value) };
    let text = if setting == Setting::BackupTo {
        match Location::parse(text).map_err(|error| error.to_string())? {
            Location::Directory(path) => {
                let path = path::absolute(path).map_err(|error| format!("backup_to: {error}"))?;
                path.components().collect::<PathBuf>().display().to_string()
            }
            location => location.to_string(),
        }
    } else {
        Recipients::parse(text).map_err(|error| error.to_string())?;
        let mut keys: Vec<&str> = text.split(',').collect();
        keys.sort_unstable();
        keys.join(",")
    };
    match text.len() <= TEXT_BYTES_MAX {
        true => Ok(SettingValue::Text(text.into())),
        false => Err(format!("{} has more than {TEXT_BYTES_MAX} bytes", setting.name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_does_not_start_with_a_bucket_that_lacks_its_scheme() {
        let starts = |archive: &str, data_dir: &str| {
            let config =
                Config { backup_to: Some(archive.into()), data_dir: data_dir.into(), ..Config::default() };
            local_settings(&config).is_ok()
        };
        assert!(!starts("my-bucket/x", "node0"));
        assert!(
            starts("s3://my-bucket/x", "node0") && starts("archive", "node0") && starts("new/x", "new/node0")
        );
    }

    #[test]
    fn an_operator_names_a_bucket_or_an_absolute_path_and_no_secret() {
        let long = format!("/{}", "a".repeat(TEXT_BYTES_MAX));
        for (setting, text, expected) in [
            (Setting::BackupTo, "s3://b/p/", Ok("s3://b/p")),
            (Setting::BackupTo, "file:///mnt//a/./", Ok("/mnt/a")),
            (Setting::BackupTo, "off", Ok("off")),
            (Setting::BackupTo, "my-bucket/x", Err("absolute path")),
            (Setting::BackupTo, "/mnt/../a", Err("without ..")),
            (Setting::BackupTo, "/mnt/a\nb", Err("control characters")),
            (Setting::BackupTo, "http://localhost/b", Err("cannot be a server")),
            (Setting::BackupTo, "s3://key:hunter@b", Err("AWS_*")),
            (Setting::BackupTo, &long, Err("more than")),
            (Setting::BackupRecipient, "AGE-SECRET-KEY-hunter", Err("not a public key")),
            (Setting::BackupRecipient, "age1hunter", Err("must be a public key")),
            (Setting::BackupRetention, "0", Err("backup_retention: \"0\" is not a time from 1000")),
        ] {
            match (parse(setting, text), expected) {
                (Ok(value), Ok(expected)) => assert_eq!(value.to_string(), expected),
                (Err(error), Err(part)) => {
                    assert!(error.contains(part) && !error.contains("hunter"), "{error}")
                }
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
