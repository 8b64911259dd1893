//! Who belongs to the cluster, and where the members are.
//!
//! 1. `join`: the leader adds a node as a learner, under the id that `registration` allots. `newcomers`: a node in etcd's
//!    place asks for that on the Raft port.
//! 2. `reachability`, `observations`: which members answer, and how far they have caught up.
//! 3. `autopilot` promotes and removes members by that; `change` does so on request. Both ask `quorum` first.
//! 4. `version_rise`: the leader raises the cluster version once all members support the next one.
//! 5. `address_update`: a member that has moved has its new address written into the membership.
//! 6. `removal_check`: a node finds out that it was removed.
//!
//! Invariant: only the leader changes the membership, one step at a time, and a node id is never used again.

pub mod address_update;
pub mod autopilot;
pub mod change;
pub mod join;
pub mod newcomers;
pub mod observations;
pub mod quorum;
pub mod reachability;
pub mod registration;
pub mod removal_check;
pub mod version_rise;
