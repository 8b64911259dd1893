//! Checks whether a port for clients is at its limit of connections, or has just turned some away.

use std::collections::HashMap;

use super::check::{Check, Incident, Observation};
use crate::connection_limit::{ConnectionUsage, RAISE_THE_LIMIT};
use crate::runtime::component::HealthState;

#[derive(Default)]
pub(super) struct Connections {
    last: HashMap<&'static str, ConnectionUsage>,
    turned_away: Incident,
}

impl Check for Connections {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let mut reasons = Vec::new();
        for usage @ ConnectionUsage { port, open, max, .. } in observed.connections {
            let last = self.last.insert(port, *usage).unwrap_or(*usage);
            if open >= max || usage.over_port_limit > last.over_port_limit {
                reasons.push(format!("the {port} port has reached its limit of {max} connections"));
            } else if usage.over_address_limit > last.over_address_limit {
                reasons.push(format!("one address has reached its limit of connections to the {port} port"));
            }
        }
        if !reasons.is_empty() {
            self.turned_away.report(format!("{}: {RAISE_THE_LIMIT}", reasons.join(", and ")), observed);
        }
        Some(self.turned_away.current(observed).unwrap_or_else(HealthState::healthy))
    }
}
