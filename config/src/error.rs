//! Configuration errors: one line that names the source and the value.

use std::collections::BTreeMap;
use std::fmt;

use thiserror::Error;

/// Where a value was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Default { key: &'static str },
    File { path: String, key: String },
    Variable { name: String },
    Flag { name: String },
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Default { key } => write!(f, "{key} (default)"),
            Location::File { path, key } => write!(f, "key {key} in {path}"),
            Location::Variable { name } => write!(f, "variable {name}"),
            Location::Flag { name } => write!(f, "{name}"),
        }
    }
}

/// Where each setting without its default value was last set.
#[derive(Default)]
pub(crate) struct Locations(pub(crate) BTreeMap<&'static str, Location>);

impl Locations {
    /// Where the first of these settings that was set at all was set.
    pub(crate) fn of(&self, keys: &[&'static str]) -> Location {
        let default = || Location::Default { key: keys.first().copied().unwrap_or_default() };
        keys.iter().find_map(|key| self.0.get(key).cloned()).unwrap_or_else(default)
    }
}

/// The node cannot start with this configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    #[error("{path} line {line}: {reason}")]
    Syntax { path: String, line: usize, reason: String },
    /// `meant` is the setting with a similar name.
    #[error("unknown key {key} in {path}: {}", suggest(*meant))]
    UnknownKey { path: String, key: String, meant: Option<&'static str> },
    #[error("unknown environment variable {name}: did you mean {meant}?")]
    UnknownVariable { name: String, meant: String },
    /// A value that is invalid by itself or contradicts another setting.
    #[error("{location}: {reason}")]
    Value { location: Location, reason: String },
    #[error("{what} is missing: set {flag}, the environment variable {variable} or the key {key}")]
    Missing { what: &'static str, flag: &'static str, variable: &'static str, key: &'static str },
    #[error("a node needs at least {mib_min} MiB of memory, but its budget is {mib} MiB")]
    Memory { mib: usize, mib_min: usize },
}

fn suggest(meant: Option<&str>) -> String {
    match meant {
        Some(key) => format!("did you mean {key}?"),
        None => "see docs/reference/settings.md for all keys".into(),
    }
}
