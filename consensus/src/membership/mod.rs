//! Who belongs to the cluster, and where the members are.
//!
//! Only the leader changes the membership, one step at a time.

pub mod address_update;
pub mod autopilot;
pub mod change;
pub mod join;
pub mod observations;
pub mod quorum;
pub mod reachability;
pub mod registration;
pub mod removal_check;
pub mod standing;
pub mod version_rise;
