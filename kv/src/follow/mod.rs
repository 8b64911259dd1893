//! What a cluster that follows another one replicates: its source, its phase, and the changes of the source's keys (ADR 33).
//!
//! All of it is stored and sent in a positional encoding: add new variants and fields at the end.

mod command;
mod credential_plan;
mod key_change;
mod source;
mod state;
mod taken;

pub use command::{FollowCommand, FollowOutcome, FollowStep, SourceLease};
pub use credential_plan::CredentialPlan;
pub use key_change::{fingerprint, fitting_changes, KeyChange, Put, PutLease};
pub use source::{Credentials, Source};
pub use state::{Amended, CopyProgress, FollowState, Following, Pause, Phase, Staging, StagingKind};
pub use taken::{CredentialChange, CredentialReport, TakenCredentials, CREDENTIAL_CHANGES_MAX};

#[cfg(test)]
mod tests;
