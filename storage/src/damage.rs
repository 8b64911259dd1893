//! What a running node knows about the damage because of which it stops. The next start repairs it.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub kind: DamageKind,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DamageKind {
    /// A verification of the files finds it again, unless it has passed: shared storage can fail on all nodes for a moment.
    Files,
    /// The state is wrong, even if its files verify.
    State,
    /// The node has forgotten what it acknowledged, or was quarantined. It must not vote under its id again.
    Member,
    /// Like `Member`, but the state is whole and differs from the majority's. It is kept for an examination.
    Diverged,
    /// The cluster has lost entries that this node has committed. Nothing may replace this copy.
    Fork,
}
