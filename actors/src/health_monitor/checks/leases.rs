//! Warns before the leases reach a limit, at which every new lock and TTL would be refused.

use vaultdb_kv::limits::LEASED_KEY_BYTES_MAX;

use super::check::Observation;
use crate::runtime::component::HealthState;

/// The component is degraded from this share of a limit on.
const WARNING_PERCENT: usize = 75;

pub(super) fn check(observed: &Observation<'_>) -> Option<HealthState> {
    let (replica, _) = observed.replica?;
    let leases = replica.store().leases();
    let is_near = |used: usize, limit: usize| used as u64 * 100 >= limit as u64 * WARNING_PERCENT as u64;
    let mut reasons = Vec::new();
    if is_near(leases.count(), observed.leases_max) {
        reasons.push(format!(
            "{WARNING_PERCENT} % or more of this node's limit of {} leases are in use: revoke some, or use shorter TTLs",
            observed.leases_max
        ));
    }
    if is_near(leases.key_bytes(), LEASED_KEY_BYTES_MAX) {
        reasons.push(format!(
            "the names of leased keys take {WARNING_PERCENT} % or more of their limit of {} MiB: delete some of these keys",
            LEASED_KEY_BYTES_MAX >> 20
        ));
    }
    Some(HealthState::of_reasons(reasons))
}
