//! Checks and changes of a data directory while no node runs on it. The caller holds the directory's lock.

mod error;
mod force_new_cluster;
mod inspection;
mod restore;
mod revision_jump;

pub use error::OfflineError;
pub use force_new_cluster::{Survivor, SurvivorFacts};
pub use inspection::{inspect, Inspection, Remedy, Source};
pub(crate) use restore::begin_log;
pub use restore::{restore, RestorePlan, Restored};
pub use revision_jump::OldState;

pub use crate::repair::quarantine::data_before_rebuild;
