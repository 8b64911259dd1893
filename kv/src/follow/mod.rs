//! What a cluster that follows another one replicates: its source, its phase, and the changes of the source's keys (ADR 33).
//!
//! All of it is stored and sent in a positional encoding: add new variants and fields at the end.

mod command;
mod key_change;
mod source;
mod state;

pub use command::{FollowCommand, FollowOutcome, FollowStep, SourceLease};
pub use key_change::{fingerprint, fitting_changes, KeyChange, Put};
pub use source::{Credentials, Source};
pub use state::{Amended, CopyProgress, FollowState, Following, Pause, Phase, Staging, StagingKind};

#[cfg(test)]
mod tests;
