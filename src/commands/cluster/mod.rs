//! The commands that operate a cluster or one of its nodes.

pub mod bench;
pub mod check;
pub mod config;
pub mod dev;
pub mod follow;
pub mod members;
pub mod probe;
pub mod quota;
pub mod recover;
pub mod status;
pub mod top;
