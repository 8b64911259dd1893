//! Decides whether recorded answers are allowed.

pub mod contract;
pub mod counters;
pub mod etcd_check;
pub mod exposition;
pub mod linearizability;
mod linearizability_tests;
pub mod operations;
pub mod violation;
pub mod watch_check;
