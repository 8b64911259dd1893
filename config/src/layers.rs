//! Combines the layers: flags override the environment, which overrides the file, which overrides the defaults.
//!
//! Every value is checked, even if a higher layer overrides it. Otherwise a mistake in a file would only show when
//! the flag is removed.

use std::ffi::OsString;

use vaultdb_kv::settings::Setting;
use vaultdb_kv::NodeMode;

use crate::error::{ConfigError, Location, Locations};
use crate::raw::{one_line, Raw};
use crate::schema::{Config, SETTINGS};
use crate::validate::validate;

pub(crate) const ENV_PREFIX: &str = "VAULTDB_";
/// This variable is not a setting. It names the file, which the caller reads.
const ENV_CONFIG: &str = "VAULTDB_CONFIG";
/// Container platforms set variables with these prefixes for a service called "vaultdb".
const ENV_SERVICE_LINKS: [&str; 2] = ["VAULTDB_SERVICE_", "VAULTDB_PORT"];
/// These variables belong to client commands. A shell may have set them when it starts a node.
const ENV_CLIENT: [&str; 5] =
    ["VAULTDB_ENDPOINTS", "VAULTDB_TOKEN", "VAULTDB_TOKEN_FILE", "VAULTDB_CLIENT_CERT", "VAULTDB_CLIENT_KEY"];

#[derive(Debug, Clone, Copy)]
pub struct FileText<'a> {
    /// Errors name the file by this path.
    pub path: &'a str,
    pub text: &'a str,
}

#[derive(Debug, Clone)]
pub struct FlagValue {
    pub key: &'static str,
    /// Errors name the flag by this text, such as `flag --haddr`.
    pub shown: &'static str,
    pub value: OsString,
}

#[derive(Debug, Default)]
pub struct Sources<'a> {
    pub mode: NodeMode,
    pub file: Option<FileText<'a>>,
    /// The whole environment. Only `VAULTDB_*` matters.
    pub env: Vec<(OsString, OsString)>,
    pub flags: Vec<FlagValue>,
}

/// Makes a valid configuration, or returns the first mistake.
pub fn load(sources: Sources<'_>) -> Result<Config, ConfigError> {
    let mut layers = Layers::default();
    layers.config.mode = sources.mode;
    if let Some(file) = sources.file {
        layers.apply_file(file)?;
    }
    layers.apply_env(sources.env)?;
    for flag in sources.flags {
        layers.apply(flag.key, &Raw::Text(flag.value), Location::Flag { name: flag.shown.into() })?;
    }
    let Layers { mut config, locations } = layers;
    if !locations.0.contains_key("advertise_haddr") {
        config.advertise_haddr.clone_from(&config.haddr);
    }
    if !locations.0.contains_key("advertise_raddr") {
        config.advertise_raddr.clone_from(&config.raddr);
    }
    if config.advertise_etcd_addr.is_none() {
        config.advertise_etcd_addr.clone_from(&config.etcd_addr);
    }
    // The health monitor compares with the memory budget, unless it has a limit of its own.
    if config.health.memory_bytes_max == 0 {
        config.health.memory_bytes_max = config.memory_bytes_max;
    }
    config
        .cluster_flags
        .extend(Setting::ALL.into_iter().filter(|setting| locations.0.contains_key(setting.name())));
    validate(&config, &locations)?;
    Ok(config)
}

#[derive(Default)]
struct Layers {
    config: Config,
    locations: Locations,
}

impl Layers {
    fn apply(&mut self, key: &str, raw: &Raw, location: Location) -> Result<(), ConfigError> {
        let setting = SETTINGS.iter().find(|setting| setting.key == key).ok_or_else(|| match &location {
            Location::File { path, .. } => {
                // `config` names the file, so it cannot be set in one.
                let meant = similar_key(key).filter(|meant| *meant != "config");
                ConfigError::UnknownKey { path: path.clone(), key: one_line(key), meant }
            }
            Location::Variable { .. } | Location::Flag { .. } | Location::Default { .. } => {
                ConfigError::Value { location: location.clone(), reason: "there is no such setting".into() }
            }
        })?;
        if let Err(reason) = (setting.set)(&mut self.config, raw) {
            return Err(ConfigError::Value { location, reason: one_line(&reason) });
        }
        self.locations.0.insert(setting.key, location);
        Ok(())
    }

    fn apply_file(&mut self, file: FileText<'_>) -> Result<(), ConfigError> {
        let table: toml::Table = file.text.parse().map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = file.text.bytes().take(offset).filter(|b| *b == b'\n').count() + 1;
            let reason = one_line(error.message())
                + &typographic_hint(file.text.lines().nth(line - 1).unwrap_or_default());
            ConfigError::Syntax { path: one_line(file.path), line, reason }
        })?;
        for (key, value) in table {
            let location = Location::File { path: one_line(file.path), key: one_line(&key) };
            self.apply(&key, &Raw::from(value), location)?;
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
                self.apply(setting.key, &Raw::Text(value), Location::Variable { name })?;
            } else if let Some(key) = similar_key(suffix) {
                let meant = format!("{ENV_PREFIX}{}", key.to_ascii_uppercase());
                return Err(ConfigError::UnknownVariable { name, meant });
            } else {
                self.config
                    .notices
                    .push(format!("the environment variable {name} is not a setting, and is ignored"));
            }
        }
        Ok(())
    }
}

/// Names a typographic space or quote in the line. Text that was copied from a web page or a document looks right, but is not TOML.
fn typographic_hint(line: &str) -> String {
    let is_typographic =
        |c: &char| !c.is_ascii() && (c.is_whitespace() || "\u{200b}\u{feff}“”„‘’".contains(*c));
    line.chars().find(is_typographic).map_or_else(String::new, |c| {
        format!("; the line has the character U+{:04X}: type plain spaces and quotes", u32::from(c))
    })
}

/// People add, leave out or move these words, as in `MAX_CONNECTIONS`, `REQUEST_TIMEOUT`, `CLUSTER_SECRET`, `LOG_LEVEL`.
const LOOSE_WORDS: [&str; 7] = ["bytes", "file", "level", "max", "min", "ms", "node"];
/// A name may have one typo for this many letters, so that `IP` and `UID` are not taken for `ID`.
const LETTERS_PER_TYPO: usize = 4;
const TYPOS_MAX: usize = 2;

/// Tells a misspelt setting from a variable that only shares the prefix, such as a build's `VAULTDB_VERSION`.
/// Returns the key that was probably meant by `name`, which has no prefix. `config` counts as one.
fn similar_key(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let is_near = |key: &&str| {
        [(name.clone(), (*key).to_owned()), (normalize(&name), normalize(key))].iter().any(|(name, key)| {
            strsim::osa_distance(name, key) <= (key.len() / LETTERS_PER_TYPO).min(TYPOS_MAX)
        })
    };
    let keys = SETTINGS.iter().map(|setting| setting.key).chain(["config"]);
    keys.filter(is_near).min_by_key(|key| strsim::osa_distance(&name, key))
}

/// Joins the words of a name in the singular and in alphabetical order, without [`LOOSE_WORDS`].
fn normalize(name: &str) -> String {
    let words = name.split(['_', '-']).filter(|word| !LOOSE_WORDS.contains(word));
    let mut words: Vec<_> = words.map(|word| word.strip_suffix('s').unwrap_or(word)).collect();
    words.sort_unstable();
    words.concat()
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
    fn deep_nesting_is_an_error() {
        const DEPTH: usize = 20_000;
        let key = "a.".repeat(DEPTH) + "a";
        for text in [format!("{key} = 1"), format!("[{key}]"), format!("a = {}", "[".repeat(DEPTH))] {
            assert!(read(&text).is_err(), "{text:.20}");
        }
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

    #[test]
    fn near_misses_name_their_setting() {
        for (name, key) in [
            ("haddr", "haddr"),
            ("HADR", "haddr"),
            ("DATADIR", "data_dir"),
            ("DATA-DIR", "data_dir"),
            ("INSECRUE", "insecure"),
            ("NODE_ID", "id"),
            ("LOG_LEVEL", "log"),
            ("MAX_CONNECTIONS", "connections_max"),
            ("CLUSTER_SECRET", "cluster_secret_file"),
            ("TLS_CERT_FILE", "tls_cert"),
            ("DEAD_MEMBER_TIMEOUT", "dead_member_timeout_ms"),
            ("ELECTION_TIMEOUT_MAX", "election_timeout_ms_max"),
            ("CONFIG_FILE", "config"),
        ] {
            assert_eq!(similar_key(name), Some(key), "{name}");
        }
    }

    #[test]
    fn other_variables_are_near_no_setting() {
        let names = "VERSION HOME IMAGE TAG URL HOST USER UID GID PID IP BINARY OPTS NODE FILE HEADLESS_SERVICE_HOST PEERS_PORT";
        for name in names.split(' ').chain([""]) {
            assert_eq!(similar_key(name), None, "{name}");
        }
    }
}
