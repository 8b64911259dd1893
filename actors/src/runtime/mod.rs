//! What every supervised actor runs on: its name and health, its mailbox, its probes, and the detection of hangs.

pub(crate) mod component;
pub(crate) mod hang_detection;
pub(crate) mod lifecycle;
pub(crate) mod mailbox;
pub mod process_stats;
pub(crate) mod running_time;
pub(crate) mod while_awaited;
