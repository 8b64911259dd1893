//! Changes of a data directory while no node runs on it. The caller holds the directory's lock.

mod error;
mod force_new_cluster;
mod restore;
mod revision_jump;

pub use error::OfflineError;
pub use force_new_cluster::{Survivor, SurvivorFacts};
pub use restore::{restore, RestorePlan, Restored};
pub use revision_jump::OldState;
