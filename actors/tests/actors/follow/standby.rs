//! A test node with its source.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use vaultdb_actors::follow::{self, FollowError, FollowStatus, SourceError};
use vaultdb_actors::Options;
use vaultdb_kit::fake_node::FakeSource;
use vaultdb_kv::follow::{Credentials, Phase};
use vaultdb_kv::{KeyBounds, LeaseId, Limits, Ttl, Versioned};

use crate::common::{options, until, within, TestNode};

pub const URL: &str = "http://source:2379";
pub const VALUE_BYTES_MAX: usize = 1_000;

pub struct Standby {
    pub node: TestNode,
    pub source: Arc<FakeSource>,
}

impl Standby {
    /// Does not follow yet.
    pub async fn new() -> Self {
        Self::with(options()).await
    }

    pub async fn with(options: Options) -> Self {
        let (source, limits) =
            (FakeSource::new(), Limits { value_bytes_max: VALUE_BYTES_MAX, ..Limits::default() });
        let node =
            TestNode::start(Options { source_connector: Some(source.clone()), limits, ..options }).await;
        Self { node, source }
    }

    /// Has copied the key "a" at revision 2, and applied the key "b" at revision 3.
    pub async fn following() -> Self {
        let standby = Self::new().await;
        standby.source.put("a", "1");
        standby.start().await.unwrap();
        standby.until_equal().await;
        standby.source.put("b", "1");
        standby.until_equal().await;
        standby
    }

    pub async fn start(&self) -> Result<FollowStatus, FollowError> {
        self.start_from(&[URL]).await
    }

    pub async fn start_from(&self, urls: &[&str]) -> Result<FollowStatus, FollowError> {
        let urls = urls.iter().map(|url| (*url).to_owned()).collect();
        follow::start(&self.node.worker, urls, Credentials::default(), false, within(10_000)).await
    }

    pub fn status(&self) -> FollowStatus {
        follow::status(&self.node.worker)
    }

    pub fn keys(&self) -> BTreeMap<Bytes, Versioned> {
        let (history, mut keys) = (self.node.fake.store.history().unwrap(), BTreeMap::new());
        let scanned = history.scan(&KeyBounds::default(), history.span().current, false, |stored| {
            keys.insert(Bytes::copy_from_slice(stored.item().key), stored.versioned()?);
            Ok(true)
        });
        scanned.map(|()| keys).unwrap()
    }

    /// Those that have not ended.
    pub fn leases(&self) -> BTreeMap<LeaseId, Ttl> {
        let leases = self.node.fake.store.leases();
        leases
            .after(None)
            .filter(|lease| !lease.is_ending())
            .map(|lease| (lease.terms.id, lease.terms.ttl))
            .collect()
    }

    pub async fn until_status(&self, what: &str, condition: impl Fn(&FollowStatus) -> bool) {
        until(what, || async { condition(&self.status()) }).await;
    }

    pub async fn until_equal(&self) {
        let wanted = (Phase::Following, self.source.revision(), &None);
        self.until_status("it has caught up", |now| (now.phase, now.revision, &now.problem) == wanted).await;
        assert_eq!(self.keys(), self.source.keys());
    }

    pub async fn until_problem(&self, phase: Phase, text: &str) {
        let has_text =
            |status: &FollowStatus| status.problem.as_ref().is_some_and(|problem| problem.contains(text));
        self.until_status(text, |status| status.phase == phase && has_text(status)).await;
    }

    /// Changes the source while it is unreachable, and every connection breaks.
    pub async fn while_cut_off(&self, change: impl FnOnce(&FakeSource)) {
        self.source.set(|behavior| behavior.failure = Some(unreachable()));
        until("the leader has lost the source", || async {
            self.node.fake.store.follow().following.as_ref().unwrap().problem.is_some()
        })
        .await;
        change(&self.source);
        self.source.set(|behavior| behavior.failure = None);
    }
}

pub fn unreachable() -> SourceError {
    SourceError::Unavailable { reason: "connection refused".into() }
}

pub fn lease(id: i64, seconds: u64) -> (LeaseId, Ttl) {
    (LeaseId::new(id).unwrap(), Ttl::try_from(seconds).unwrap())
}

/// Changes of the keys with these numbers. `None` deletes them.
pub fn numbered(numbers: impl Iterator<Item = usize>, value: Option<&str>) -> Vec<(String, Option<String>)> {
    numbers.map(|number| (format!("k{number:05}"), value.map(str::to_owned))).collect()
}
