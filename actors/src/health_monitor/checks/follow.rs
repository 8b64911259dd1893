//! Checks whether a following cluster keeps up with its source. Never fails: the node is ready to be promoted without the source.

use vaultdb_kv::follow::Phase;

use super::check::{Check, Observation};
use crate::runtime::component::HealthState;

pub(super) struct Following;

impl Check for Following {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let (status, lag_degraded) = (observed.follow?, observed.options.follow_lag_degraded);
        Some(match (status.phase, &status.problem) {
            (Phase::Halted, Some(reason)) => HealthState::degraded(format!("following is halted: {reason}")),
            (_, Some(problem)) => HealthState::degraded(problem),
            (Phase::Stopped, None) => HealthState::degraded(
                "following is stopped and the keys are read-only: run `vaultdb follow start` or `vaultdb follow promote --force`",
            ),
            _ if status.lag >= Some(lag_degraded) => {
                HealthState::degraded(format!("more than {} s behind the source", lag_degraded.as_secs()))
            }
            _ => HealthState::healthy(),
        })
    }
}
