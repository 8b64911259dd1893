//! Defines what a check is given, and what it returns.

use std::time::Duration;

use vaultdb_config::HealthOptions;
use vaultdb_consensus::api::ClusterStatus;
use vaultdb_kv::ClusterSecrets;
use vaultdb_tls::Expiry;

use crate::connection_limit::ConnectionUsage;
use crate::continuous_backup::BackupProgress;
use crate::replica::Replica;
use crate::runtime::component::HealthState;
use crate::runtime::process_stats::{Clocks, ProcessStats};
use crate::source::status::FollowStatus;

/// What all checks of one tick are based on.
pub(crate) struct Observation<'a> {
    /// The running time of the process. It excludes pauses, so that they do not count against a component.
    pub now: Duration,
    pub clocks: Clocks,
    /// The latest statistics, or why the kernel did not provide them. It is `None` until they were first read.
    pub process: Option<&'a Result<ProcessStats, String>>,
    /// This is `None` until consensus has started.
    pub replica: Option<(&'a dyn Replica, &'a ClusterStatus)>,
    pub connections: &'a [ConnectionUsage],
    /// The number of leases at which this node refuses new ones.
    pub leases_max: usize,
    /// This is `None` in a cluster without security.
    pub secrets: Option<&'a ClusterSecrets>,
    /// The expiry of the operator's certificate.
    pub expiry: Option<Expiry>,
    /// This is `None` if the node watches no files with keys for JWTs.
    pub jwt_concerns: Option<Vec<String>>,
    /// This is `None` if the node cannot follow another cluster.
    pub follow: Option<&'a FollowStatus>,
    pub backup: &'a BackupProgress,
    /// Whether the node was started with any setting of the cluster.
    pub has_flags: bool,
    pub options: &'a HealthOptions,
}

pub(crate) trait Check: Send {
    /// Returns the health of the component, or `None` if nothing is known yet.
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState>;
}

/// A check that remembers nothing is a function.
impl<F: Fn(&Observation<'_>) -> Option<HealthState> + Send> Check for F {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        self(observed)
    }
}

/// Measures for how long a condition has held without a break.
#[derive(Debug, Default)]
pub(super) struct HoldTimer(Option<Duration>);

impl HoldTimer {
    pub fn update(&mut self, holds: bool, now: Duration) -> Duration {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        self.0.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}

/// A problem that is already over when it is noticed, and is therefore reported for a fixed time.
#[derive(Default)]
pub(super) struct Incident(Option<(HealthState, Duration)>);

impl Incident {
    pub fn report(&mut self, reason: String, observed: &Observation<'_>) {
        self.0 = Some((HealthState::degraded(reason), observed.now + observed.options.incident_shown));
    }

    pub fn current(&self, observed: &Observation<'_>) -> Option<HealthState> {
        self.0.as_ref().filter(|(_, until)| observed.now < *until).map(|(state, _)| state.clone())
    }
}
