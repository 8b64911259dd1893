//! Configuration errors: one line that names the source and the value.

use std::collections::BTreeMap;
use std::fmt;

use thiserror::Error;

/// Where a value was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    Default { key: &'static str },
    File { path: String, key: String },
    Variable { name: String },
    Flag { name: String },
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Default { key } => write!(f, "{key} (default)"),
            Place::File { path, key } => write!(f, "key {key} in {path}"),
            Place::Variable { name } => write!(f, "variable {name}"),
            Place::Flag { name } => write!(f, "{name}"),
        }
    }
}

/// Where each setting without its default value was last set.
#[derive(Default)]
pub(crate) struct Places(pub(crate) BTreeMap<&'static str, Place>);

impl Places {
    /// Where the first of these settings that was set at all was set.
    pub(crate) fn of(&self, keys: &[&'static str]) -> Place {
        let default = || Place::Default { key: keys.first().copied().unwrap_or_default() };
        keys.iter().find_map(|key| self.0.get(key).cloned()).unwrap_or_else(default)
    }
}

/// The node cannot start with this configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    #[error("{path} line {line}: {reason}")]
    Syntax { path: String, line: usize, reason: String },
    #[error("unknown key {key} in {path}")]
    UnknownKey { path: String, key: String },
    #[error("unknown environment variable {name}: did you mean {meant}?")]
    UnknownVariable { name: String, meant: String },
    /// A value that is invalid by itself or contradicts another setting.
    #[error("{place}: {reason}")]
    Value { place: Place, reason: String },
    #[error("{what} is missing: set {flag}, the environment variable {variable} or the key {key}")]
    Missing { what: &'static str, flag: &'static str, variable: &'static str, key: &'static str },
    #[error("a node needs at least {mib_min} MiB of memory, but its budget is {mib} MiB")]
    Memory { mib: usize, mib_min: usize },
}
