//! JSON of the state of following, and of a promotion.

use std::time::Duration;

use serde::Serialize;
use vaultdb_actors::follow::{FollowStatus, Promotion};
use vaultdb_kv::follow::Phase;
use vaultdb_kv::Revision;

/// `GET /v1/follow`. What this node does not know is `null`.
#[derive(Serialize)]
pub(crate) struct FollowView<'a> {
    phase: Phase,
    source: &'a [String],
    revision: Revision,
    source_revision: Option<Revision>,
    lag_revisions: Option<u64>,
    lag_seconds: Option<f64>,
    copied_keys: Option<u64>,
    source_keys: Option<u64>,
    compared: bool,
    problem: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<CredentialsView<'a>>,
}

#[derive(Serialize)]
struct CredentialsView<'a> {
    taken: bool,
    missing: &'a [String],
}

impl<'a> FollowView<'a> {
    pub(crate) fn of(status: &'a FollowStatus) -> Self {
        FollowView {
            phase: status.phase,
            source: &status.source,
            revision: status.revision,
            source_revision: status.source_revision,
            lag_revisions: status.lag_revisions,
            lag_seconds: status.lag.map(seconds),
            copied_keys: status.copied_keys,
            source_keys: status.source_keys,
            compared: status.compared,
            problem: status.problem.as_deref(),
            credentials: None,
        }
    }

    /// It may name users and tokens.
    pub(crate) fn for_operator(status: &'a FollowStatus) -> Self {
        let credentials = status
            .credentials
            .as_ref()
            .map(|report| CredentialsView { taken: report.is_complete, missing: &report.missing });
        Self { credentials, ..Self::of(status) }
    }
}

/// `POST /v1/follow/promote`.
#[derive(Serialize)]
pub(crate) struct PromotionView {
    revision: Revision,
    followed_revision: Revision,
    source_revision: Option<Revision>,
    lag_seconds: Option<f64>,
    compared_keys: Option<u64>,
    leases: u64,
}

impl PromotionView {
    pub(crate) fn of(promotion: &Promotion) -> Self {
        let Promotion { revision, followed_revision, source_revision, lag, compared_keys, leases } =
            *promotion;
        let lag_seconds = lag.map(seconds);
        PromotionView { revision, followed_revision, source_revision, lag_seconds, compared_keys, leases }
    }
}

/// To the millisecond.
pub(crate) fn seconds(time: Duration) -> f64 {
    time.as_millis() as f64 / 1_000.0
}
