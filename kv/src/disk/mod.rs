//! How a node divides its disk, and which writes a leader admits (ADR 38).
//!
//! 1. `plan` turns the measurements of one node into its state and its shares. Nothing else divides disk space.
//! 2. `budget` collects those measurements, and hands the latest plan to all parts of the node.
//! 3. `majority` decides from the plans of the voters whether a write is admitted, and how much history the cluster keeps.

mod budget;
pub mod majority;
mod plan;
mod shortage;

pub use budget::{Booking, DiskBudget};
pub use plan::{
    ballast_at_start, delete_cost, plan, snapshot_cost, spare_bytes, write_cost, Cause, DiskPlan,
    DiskSettings, DiskState, Measurements, SnapshotRoom, StoreSpace, Volume, SHARE_BYTES_MIN,
};
pub use shortage::Shortage;
