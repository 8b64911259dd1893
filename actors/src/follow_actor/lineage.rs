//! Decides whether a new copy may replace the keys of this cluster (ADR 42). A source that was restored with a revision bump looks
//! like one that has compacted during an outage: it has a higher revision, and no events from the position on.
//!
//! Invariant: this only reads, and it ends before anything is staged.

use bytes::Bytes;
use futures::TryStreamExt;
use vaultdb_kv::follow::KeyChange;
use vaultdb_kv::{Key, Revision, Versioned};

use super::comparison::{Comparison, Revisions, Stretch};
use super::connection::{Connection, CALL_TIMEOUT};
use super::failure::{quoted, Failure};
use super::session::Session;
use crate::source::interface::WatchPart;

/// So many revisions without a trace are taken for a bump. etcd's manual bumps by a billion, and this still finds a million.
const TRACELESS_REVISIONS_MAX: u64 = 500_000;
/// Few keys follow it, so the source has few to count.
const PROBED_KEY: Bytes = Bytes::from_static(&[u8::MAX; 8]);

/// What the differences between the local keys and those of the source say about its history.
#[derive(Default)]
struct Evidence {
    position: Revision,
    /// The source has a record that this revision wrote, so no restore has taken it further back.
    shared: Revision,
    /// The first revision after the position that has left a trace.
    first_later: Option<Revision>,
    /// The puts after the position, as far as versions count them.
    later_puts: u64,
    /// The local key that was written last, of those that the copy would change or delete.
    replaced: Option<(Revision, Key)>,
    /// The local key that was created last, of those without a lease that the source lacks.
    missing: Option<(Revision, Key)>,
}

/// Fails with [`Failure::Incompatible`] if the source has lost changes that this cluster has, or may have.
pub(super) async fn check(
    session: &Session<'_>,
    connection: &Connection,
    position: Revision,
) -> Result<(), Failure> {
    let (mut evidence, mut last_key) = (Evidence { position, ..Evidence::default() }, None);
    // Any revision of the source shows the same history, so after a compaction the remaining keys are read at a newer one.
    let latest = loop {
        let latest = connection.head().await?.revision;
        match gather(session, connection, latest, &mut last_key, &mut evidence).await {
            Err(Failure::Gap(_)) => {}
            gathered => break gathered.map(|()| latest)?,
        }
    };
    let Some(replaced) = evidence.unconfirmed(&evidence.replaced) else { return Ok(()) };
    let oldest = oldest_revision(connection, position, latest).await?;
    if oldest == position {
        // A bump compacts all before it. Other restores show in the events of the position.
        return Ok(());
    }
    if evidence.traceless(latest) >= TRACELESS_REVISIONS_MAX {
        return Err(evidence.doubt(replaced, latest));
    }
    let Some(missing) = evidence.unconfirmed(&evidence.missing) else { return Ok(()) };
    // Right after a bump of any size, nothing was written from the position up to the compaction.
    if evidence.first_later.is_some_and(|first| first <= oldest) || has_events(connection, oldest).await? {
        return Ok(());
    }
    Err(evidence.doubt(missing, latest))
}

/// Goes on after `last_key`, and ends early once the source is known to have had the position.
async fn gather(
    session: &Session<'_>,
    connection: &Connection,
    revision: Revision,
    last_key: &mut Option<Key>,
    evidence: &mut Evidence,
) -> Result<(), Failure> {
    let (standby, position) = (session.standby, evidence.position);
    let revisions = Revisions { local: position, source: revision };
    let mut comparison =
        Comparison::begin(standby, connection, revisions, last_key.as_ref(), session.patience()).await?;
    while evidence.shared < position {
        let Some(Stretch { changes, last_key: passed, newest_equal, .. }) = comparison.next().await? else {
            break;
        };
        let pairs = standby.read(move |history| {
            let with_ours = |change: KeyChange| {
                // Only the numbers are needed, and the values of a stretch may be large.
                let ours = history.key_at(&change.key, position)?;
                Ok((ours.map(|ours| Versioned { value: Bytes::new(), ..ours }), change))
            };
            changes.into_iter().map(with_ours).collect::<Result<Vec<_>, _>>()
        });
        for (ours, change) in pairs.await? {
            evidence.add(&change.key, ours, change.after())?;
        }
        (evidence.shared, *last_key) = (evidence.shared.max(newest_equal), passed);
    }
    Ok(())
}

impl Evidence {
    /// The two records differ. Fails if no later writes can have turned `ours` into `theirs`.
    fn add(&mut self, key: &Key, ours: Option<Versioned>, theirs: Option<Versioned>) -> Result<(), Failure> {
        if let Some(ours) = &ours {
            self.replaced = self.replaced.take().max(Some((ours.revision, key.clone())));
        }
        let Some(theirs) = theirs else {
            let created = ours.filter(|ours| ours.lease.is_none()).map(|ours| (ours.created, key.clone()));
            self.missing = self.missing.take().max(created);
            return Ok(());
        };
        let is_continued = |ours: &Versioned| {
            ours.created == theirs.created && ours.version < theirs.version && theirs.revision > self.position
        };
        let (first_trace, puts) = if theirs.created > self.position {
            (theirs.created, theirs.version)
        } else if let Some(ours) = ours.filter(is_continued) {
            self.shared = self.shared.max(ours.created);
            (theirs.revision, theirs.version - ours.version)
        } else {
            let (key, revision) = (quoted(key.as_bytes()), theirs.revision);
            return Err(Failure::restored(&format!(
                "its key {key} of revision {revision} differs from the copy"
            )));
        };
        self.first_later = Some(self.first_later.map_or(first_trace, |first| first.min(first_trace)));
        self.later_puts = self.later_puts.saturating_add(puts);
        Ok(())
    }

    /// The key, unless the source is known to have had that revision of it.
    fn unconfirmed<'k>(&self, written: &'k Option<(Revision, Key)>) -> Option<&'k Key> {
        written.as_ref().filter(|(revision, _)| *revision > self.shared).map(|(_, key)| key)
    }

    /// The last revision of the stretch after the position in which no key of the source was written.
    fn last_traceless(&self, latest: Revision) -> Revision {
        self.first_later.map_or(latest, |first| first - 1)
    }

    /// How far a bump can have gone beyond the position.
    fn traceless(&self, latest: Revision) -> u64 {
        let uncounted = latest.saturating_sub(self.later_puts);
        self.last_traceless(latest).min(uncounted).saturating_sub(self.position)
    }

    fn doubt(&self, key: &Key, latest: Revision) -> Failure {
        Failure::Incompatible(format!(
            "the source may have been restored from an older snapshot: its revisions {} to {} have left no trace, and \
             a new copy would discard changes that only this cluster has, such as the key {}. To keep them, stop the \
             source and run `vaultdb follow promote --force`. If the source is right, follow it with a new cluster",
            self.position + 1,
            self.last_traceless(latest),
            quoted(key.as_bytes())
        ))
    }
}

/// The first revision from `low` on that the source can still read.
async fn oldest_revision(
    connection: &Connection,
    mut low: Revision,
    mut high: Revision,
) -> Result<Revision, Failure> {
    while low < high {
        let middle = low.midpoint(high);
        match connection.call(CALL_TIMEOUT, connection.client.pages(middle, PROBED_KEY).try_next()).await {
            Ok(_) => high = middle,
            Err(Failure::Gap(_)) => low = middle + 1,
            Err(failure) => return Err(failure),
        }
    }
    Ok(low)
}

/// Older releases of etcd hide the deletes of the revision at which they have compacted, so `false` proves nothing.
async fn has_events(connection: &Connection, revision: Revision) -> Result<bool, Failure> {
    match connection.call(CALL_TIMEOUT, connection.client.watch(revision).try_next()).await {
        Ok(Some(WatchPart::Events { events, .. })) => {
            Ok(events.first().is_some_and(|event| event.revision == revision))
        }
        Ok(_) | Err(Failure::Silent(_)) => Ok(false),
        Err(failure) => Err(failure),
    }
}
