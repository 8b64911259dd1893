//! The configuration of a node, from flags, environment variables and a file.
//!
//! A setting has the same name everywhere: `cache_bytes` is `VAULTDB_CACHE_BYTES` in the environment. This crate
//! reads no file, environment or clock: the caller passes everything in.

mod cluster_settings;
mod error;
mod jwt_issuers;
mod layers;
mod memory;
mod raw;
#[cfg(test)]
mod reference_tests;
mod schema;
#[cfg(test)]
mod site_tests;
mod validate;

pub use cluster_settings::{cluster_setting, parse_cluster_setting};
pub use error::{ConfigError, Location};
pub use jwt_issuers::JwtIssuer;
pub use layers::{load, FileText, FlagValue, Sources};
pub use memory::MemoryShares;
pub use schema::{
    founding_wait, jwt_issuers, Autopilot, Config, HealthOptions, HistoryOptions, RaftOptions, ScrubOptions,
    Timing,
};
pub use validate::{public_address, warnings};

#[cfg(test)]
mod tests;
