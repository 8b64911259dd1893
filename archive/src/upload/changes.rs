//! Uploads the history as segments.
//!
//! Invariant: a segment has whole revisions, and their times do not fall. Memory holds one segment, or a page of a larger revision.

use std::collections::HashSet;

use vaultdb_actors::leases;
use vaultdb_kv::{
    unix_ms, Interest, KeyEvent, KeyEvents, Lease, LeaseId, LeaseState, LeaseTerms, ReadError, Refusal,
    Revision,
};

use super::target::{Setback, Target};
use crate::error::ArchiveError;
use crate::line::cluster_of;
use crate::object::{Kind, Object};
use crate::segment::SegmentEncoder;

/// A segment ends with the page that makes it this large, so that it usually takes one request.
const SEGMENT_BYTES: usize = 6 << 20;
/// The size limit for the events that are read at once. A larger revision gets a segment of its own.
const PAGE_BYTES: usize = 1 << 20;
/// Beyond this many leases, a segment may repeat one.
const KNOWN_LEASES_MAX: usize = 100_000;

pub(super) enum NotUploaded {
    /// The history no longer has the changes.
    Compacted,
    Failed(Setback),
}

impl From<ReadError> for NotUploaded {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Refused(Refusal::Compacted { .. }) => Self::Compacted,
            error => Self::Failed(error.into()),
        }
    }
}

impl From<ArchiveError> for NotUploaded {
    fn from(error: ArchiveError) -> Self {
        Self::Failed(error.into())
    }
}

/// Returns whether the changes after a revision fill a segment, or were compacted and are about to be removed.
pub(super) async fn are_urgent(target: &Target, after: Revision) -> bool {
    let are_urgent = target.history(move |history| {
        Ok(history.span().oldest > after + 1 || history.bytes_from(after + 1)? >= SEGMENT_BYTES as u64)
    });
    are_urgent.await.unwrap_or(false)
}

/// Uploads one segment that begins after revision `after`. It reaches revision `until` if that fits. The store must have `until`.
pub(super) async fn upload(target: &Target, after: Revision, until: Revision) -> Result<Object, NotUploaded> {
    let mut segment = Segment::begin(target, after).await?;
    let mut reached = after;
    'pages: while reached < until && segment.encoder.bytes() < SEGMENT_BYTES {
        let page = target.history(move |history| {
            // Without this check, an empty page would be taken for a large revision.
            let current = history.span().current;
            if current <= reached {
                return Err(Refusal::FutureRevision { current }.into());
            }
            history.events_within(reached + 1, PAGE_BYTES, |_| Interest::Event)
        });
        let KeyEvents { events, next } = page.await?;
        match next - 1 {
            last if last > reached => reached = last,
            // The page is empty, so the next revision is larger than a page. It needs a segment of its own.
            _ if segment.last.is_none() => return upload_large(segment, after, next).await,
            _ => break,
        }
        for event in events {
            // The times in a segment must not fall, so the segment ends before such a revision.
            let time_falls = segment
                .last
                .is_some_and(|(revision, time_ms)| event.revision > revision && event.time_ms < time_ms);
            if time_falls {
                reached = event.revision - 1;
                break 'pages;
            }
            segment.push(event);
        }
    }
    let mut writer = target.writer(segment.object(after, reached));
    writer.write(segment.encoder.end(reached)).await?;
    Ok(writer.finish().await?)
}

/// Streams one revision, the first with changes since `after`.
async fn upload_large(
    mut segment: Segment<'_>,
    after: Revision,
    revision: Revision,
) -> Result<Object, NotUploaded> {
    let target = segment.target;
    // The size of the revision may get it compacted, so it is pinned. A revision that is compacted already is not, because a slow archive
    // could then fill the disk.
    let pin =
        target.history(move |history| Ok((history.span().oldest <= revision).then(|| history.pin(revision))));
    let _pin = pin.await?;
    let mut index = 0;
    let mut writer = None;
    loop {
        let (events, next) = page_of_revision(target, revision, index).await?;
        index = next;
        let is_last = events.is_empty();
        for event in events {
            segment.push(event);
        }
        let mut open = writer.unwrap_or_else(|| target.writer(segment.object(after, revision)));
        if is_last {
            open.write(segment.encoder.end(revision)).await?;
            return Ok(open.finish().await?);
        }
        open.write(segment.encoder.take()).await?;
        writer = Some(open);
    }
}

/// Returns a page of the events of a revision from an index on, and the index after them.
async fn page_of_revision(
    target: &Target,
    revision: Revision,
    index: u32,
) -> Result<(Vec<KeyEvent>, u32), ReadError> {
    let page = target.history(move |history| {
        let mut events = Vec::new();
        let mut bytes = 0;
        let keep = |event: KeyEvent| {
            bytes += event.bytes();
            events.push(event);
            bytes < PAGE_BYTES
        };
        let next = history.visit_events(revision, index..u32::MAX, |_, _| Interest::Event, keep)?;
        Ok((events, next))
    });
    page.await
}

struct Segment<'t> {
    target: &'t Target,
    encoder: SegmentEncoder,
    known_leases: HashSet<LeaseId>,
    first_ms: Option<u64>,
    /// The latest revision with a change, and its time.
    last: Option<(Revision, u64)>,
}

impl<'t> Segment<'t> {
    async fn begin(target: &'t Target, after: Revision) -> Result<Self, ReadError> {
        let mark = target.history(move |history| history.mark(after)).await?;
        let encoder = SegmentEncoder::begin(
            cluster_of(&target.cluster_id),
            after,
            mark,
            target.worker.cluster_version(),
        );
        Ok(Self { target, encoder, known_leases: HashSet::new(), first_ms: None, last: None })
    }

    fn push(&mut self, event: KeyEvent) {
        if self.known_leases.len() >= KNOWN_LEASES_MAX {
            self.known_leases.clear();
        }
        let lease_id = event.after.as_ref().and_then(|put| put.lease);
        if let Some(id) = lease_id.filter(|id| !self.known_leases.contains(id)) {
            self.known_leases.insert(id);
            // A later write of the key may have ended an implicit lease already.
            let implicit = |terms: &LeaseTerms| Lease {
                state: LeaseState::Implicit,
                ..Lease::new(terms.clone(), event.time_ms, 0)
            };
            let of_event = || event.new_lease.as_deref().map(implicit);
            if let Some(lease) = leases::find_stale(&self.target.worker, id).or_else(of_event) {
                self.encoder.lease(lease);
            }
        }
        if self.last.is_none_or(|(revision, _)| revision < event.revision) {
            self.first_ms.get_or_insert(event.time_ms);
            self.last = Some((event.revision, event.time_ms));
        }
        self.encoder.change(event);
    }

    fn object(&self, after: Revision, revision: Revision) -> Object {
        // Some revisions change no key. A segment with only those ends at the current one.
        let time_ms = self.last.map_or_else(unix_ms, |(_, time_ms)| time_ms);
        let kind = Kind::Segment { after, first_ms: self.first_ms.unwrap_or(time_ms) };
        Object { revision, time_ms, kind, is_encrypted: false, bytes: 0 }
    }
}
