//! Reads an archive: chooses a line of history and a moment, and streams that state or verifies all of them.
//!
//! Invariant: a restore gets the moment that was asked for or an error, never an earlier one.

mod choice;
mod credentials;
mod error;
mod joints;
mod objects;
mod save;
mod source;
mod trail;
mod verify;
mod words;

pub use choice::{list_clusters, ArchivedCluster};
pub use error::{RestoreError, Target};
pub use save::{Saved, Saving};
pub use source::Source;
pub use trail::{Trail, TrailReader};
pub use verify::{verify, Verified};

#[cfg(test)]
mod tests;
