//! What members tell each other outside the log: their health, their addresses and their sites (ADR 54).
//!
//! 1. `contents` builds this node's status, and enters that of a peer into the peer table.
//! 2. `exchange` sends it: to all members after a change, and whenever a caller needs a peer's health.
//!
//! Invariant: a status is only a hint. No read, write or vote relies on it for its safety.

mod contents;
pub mod exchange;
