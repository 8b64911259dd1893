//! Finds wrong data, stops the node that has them, and records them for its next start, which heals it: see
//! `offline/inspection.rs`.

pub(crate) mod agreement;
pub(crate) mod corruption_watch;
pub(crate) mod history_check;
pub(crate) mod journal;
pub(crate) mod known_members;
pub mod quarantine;
pub(crate) mod rebuild_watch;
pub(crate) mod replica_check;
pub(crate) mod scrub;
