//! openraft and what it needs of us: a log, a state machine and a network.

mod acknowledged;
mod append_stream;
pub mod log_progress;
pub mod log_storage;
pub mod network;
pub mod pacing;
mod rpc;
mod runtime;
pub mod state_machine;
#[cfg(test)]
mod storage_suite;
pub mod type_config;
mod watch_channel;
