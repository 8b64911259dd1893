//! Reads of earlier states and of events, and the removal of compacted history (ADR 18).
//!
//! Nothing here locks out writes or needs a snapshot of the engine: what a later write has changed is found through its event.

pub(crate) mod change_log;
pub(crate) mod cleanup;
pub(crate) mod diff;
mod event_blobs;
pub(crate) mod events;
mod head_lookup;
mod heads;
pub(crate) mod pins;
pub(crate) mod range;
pub(crate) mod reader;
pub(crate) mod value_batch;
pub(crate) mod versions;
