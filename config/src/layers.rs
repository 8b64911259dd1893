//! Combines the layers: flags override the environment, that overrides the file, that overrides the defaults.
//!
//! Every value is checked, even if a higher layer overrides it. Otherwise a mistake in a file would only show when
//! the flag is removed.

use std::ffi::OsString;

use vaultdb_kv::settings::Setting;

use crate::error::{ConfigError, Place, Places};
use crate::near_miss::similar_key;
use crate::raw::{one_line, Raw};
use crate::schema::{Config, SETTINGS};
use crate::validate::{check_restoring_peers, validate};

pub(crate) const ENV_PREFIX: &str = "VAULTDB_";
/// The path of the file, which the command line reads.
const ENV_CONFIG: &str = "VAULTDB_CONFIG";
/// Variables that container platforms set for a service called "vaultdb".
const ENV_SERVICE_LINKS: [&str; 2] = ["VAULTDB_SERVICE_", "VAULTDB_PORT"];
/// Variables of client commands, which a shell may have set when it starts a node.
const ENV_CLIENT: [&str; 5] =
    ["VAULTDB_ENDPOINTS", "VAULTDB_TOKEN", "VAULTDB_TOKEN_FILE", "VAULTDB_CLIENT_CERT", "VAULTDB_CLIENT_KEY"];

#[derive(Debug, Clone, Copy)]
pub struct FileText<'a> {
    /// For errors.
    pub path: &'a str,
    pub text: &'a str,
}

#[derive(Debug, Clone)]
pub struct FlagValue {
    pub key: &'static str,
    /// For errors, such as `flag --haddr`.
    pub shown: &'static str,
    pub value: OsString,
}

#[derive(Debug, Default)]
pub struct Sources<'a> {
    pub file: Option<FileText<'a>>,
    /// The whole environment. Only `VAULTDB_*` matters.
    pub env: Vec<(OsString, OsString)>,
    pub flags: Vec<FlagValue>,
}

/// Makes a valid configuration.
///
/// # Errors
/// The first [`ConfigError`].
pub fn load(sources: Sources<'_>) -> Result<Config, ConfigError> {
    let (config, places) = merge(sources)?;
    check_restoring_peers(&config, &places).map(|()| config)
}

/// Like [`load`], for a node whose peers come from etcd's flags.
///
/// # Errors
/// The first [`ConfigError`].
pub fn load_in_etcds_place(sources: Sources<'_>) -> Result<Config, ConfigError> {
    merge(sources).map(|(config, _)| config)
}

fn merge(sources: Sources<'_>) -> Result<(Config, Places), ConfigError> {
    let mut layers = Layers::default();
    if let Some(file) = sources.file {
        layers.apply_file(file)?;
    }
    layers.apply_env(sources.env)?;
    for flag in sources.flags {
        layers.apply(flag.key, &Raw::Text(flag.value), Place::Flag { name: flag.shown.into() })?;
    }
    let Layers { mut config, places } = layers;
    if !places.0.contains_key("advertise_haddr") {
        config.advertise_haddr.clone_from(&config.haddr);
    }
    if !places.0.contains_key("advertise_raddr") {
        config.advertise_raddr.clone_from(&config.raddr);
    }
    if config.advertise_etcd_addr.is_none() {
        config.advertise_etcd_addr.clone_from(&config.etcd_addr);
    }
    config
        .cluster_flags
        .extend(Setting::ALL.into_iter().filter(|setting| places.0.contains_key(setting.name())));
    validate(&config, &places)?;
    Ok((config, places))
}

#[derive(Default)]
struct Layers {
    config: Config,
    places: Places,
}

impl Layers {
    fn apply(&mut self, key: &str, raw: &Raw, place: Place) -> Result<(), ConfigError> {
        let setting = SETTINGS.iter().find(|setting| setting.key == key).ok_or_else(|| match &place {
            Place::File { path, .. } => ConfigError::UnknownKey { path: path.clone(), key: one_line(key) },
            Place::Variable { .. } | Place::Flag { .. } | Place::Default { .. } => {
                ConfigError::Value { place: place.clone(), reason: "there is no such setting".into() }
            }
        })?;
        let set = (setting.set)(&mut self.config, raw);
        set.map_err(|reason| ConfigError::Value { place: place.clone(), reason: one_line(&reason) })?;
        self.places.0.insert(setting.key, place);
        Ok(())
    }

    fn apply_file(&mut self, file: FileText<'_>) -> Result<(), ConfigError> {
        let table: toml::Table = file.text.parse().map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = file.text.bytes().take(offset).filter(|b| *b == b'\n').count() + 1;
            let reason = one_line(error.message())
                + &unseen_cause(file.text.lines().nth(line - 1).unwrap_or_default());
            ConfigError::Syntax { path: one_line(file.path), line, reason }
        })?;
        for (key, value) in table {
            let place = Place::File { path: one_line(file.path), key: one_line(&key) };
            self.apply(&key, &Raw::from(value), place)?;
        }
        Ok(())
    }

    fn apply_env(&mut self, env: Vec<(OsString, OsString)>) -> Result<(), ConfigError> {
        let mut variables: Vec<(String, OsString)> = env
            .into_iter()
            .map(|(name, value)| (name.to_string_lossy().into_owned(), value))
            .filter(|(name, _)| name.starts_with(ENV_PREFIX) && name != ENV_CONFIG)
            .filter(|(name, _)| !ENV_CLIENT.contains(&name.as_str()))
            .filter(|(name, _)| !ENV_SERVICE_LINKS.iter().any(|link| name.starts_with(link)))
            .collect();
        // The environment has no order. Of two mistakes, always report the same one.
        variables.sort();
        for (name, value) in variables {
            let suffix = name.strip_prefix(ENV_PREFIX).unwrap_or_default();
            let name = one_line(&name);
            if let Some(setting) = SETTINGS.iter().find(|setting| setting.key.to_ascii_uppercase() == suffix)
            {
                self.apply(setting.key, &Raw::Text(value), Place::Variable { name })?;
            } else if let Some(key) = similar_key(suffix) {
                let meant = format!("{ENV_PREFIX}{}", key.to_ascii_uppercase());
                return Err(ConfigError::UnknownVariable { name, meant });
            } else {
                self.config.notices.push(format!("the variable {name} is no setting, and is ignored"));
            }
        }
        Ok(())
    }
}

/// Text that was copied from a web page or a document looks right, and is no TOML.
fn unseen_cause(line: &str) -> String {
    let is_typographic =
        |c: &char| !c.is_ascii() && (c.is_whitespace() || "\u{200b}\u{feff}“”„‘’".contains(*c));
    line.chars().find(is_typographic).map_or_else(String::new, |c| {
        format!("; the line has the character U+{:04X}: type plain spaces and quotes", u32::from(c))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Config, String> {
        let mut layers = Layers::default();
        layers
            .apply_file(FileText { path: "v.toml", text })
            .map(|()| layers.config)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_number_may_have_quotes() {
        assert_eq!(read("http_workers = \"3\"").map(|config| config.http_workers), Ok(3));
    }

    #[test]
    fn a_typographic_character_is_named() {
        for (text, named) in [("\nid\u{a0}= \"n\"", "U+00A0"), ("\nid = “n”", "U+201C")] {
            assert!(
                read(text).is_err_and(|error| error.contains("line 2") && error.contains(named)),
                "{text}"
            );
        }
    }
}
