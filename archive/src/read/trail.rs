//! Reads all changes that an archive has recorded, from its newest segment back to its oldest.
//!
//! Invariant: each change is passed on once, although segments may overlap, and each hole in the archive is reported.

use std::ops::ControlFlow;
use std::sync::Arc;

use vaultdb_kv::backup::{Piece, Record};
use vaultdb_kv::{KeyEvent, Revision};

use super::error::RestoreError;
use super::joints::Joints;
use super::objects::{Objects, Prefetch};
use crate::catalog::{Catalog, Point};
use crate::object::Object;

/// Takes the contents of an archive. The objects come newest first, but the changes within a segment come oldest first.
pub trait TrailReader {
    /// Whether [`TrailReader::record`] is called. The full backups are not read otherwise.
    const READS_RECORDS: bool;

    fn change(&mut self, event: KeyEvent);

    /// Takes a key of the full backup with which a span begins.
    fn record(&mut self, _: Record) {}

    /// Learns that an object has been read and is intact.
    fn end_object(&mut self) -> ControlFlow<()>;

    /// Learns that the archive lacks the changes up to this point. Older ones follow if it `has_earlier` spans.
    fn end_span(&mut self, first: Point, has_earlier: bool) -> ControlFlow<()>;
}

pub struct Trail {
    pub(super) objects: Arc<Objects>,
    pub(super) catalog: Catalog,
}

impl Trail {
    /// Passes on what is older than revision `before`, until the reader ends it.
    ///
    /// # Errors
    /// Fails at the first object that cannot be read.
    pub async fn read<R: TrailReader>(&self, before: Revision, reader: &mut R) -> Result<(), RestoreError> {
        let mut joints = Joints::between(&self.objects, self.catalog.objects());
        for (number, span) in self.catalog.spans().into_iter().enumerate().rev() {
            if self.read_segments(span.first.revision, before, &mut joints, reader).await?.is_break() {
                break;
            }
            if R::READS_RECORDS && self.read_full(span.first.revision, before, reader).await?.is_break() {
                break;
            }
            if reader.end_span(span.first, number > 0).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Reads the segments that lead on from the revision `first`.
    async fn read_segments(
        &self,
        first: Revision,
        before: Revision,
        joints: &mut Joints<'_>,
        reader: &mut impl TrailReader,
    ) -> Result<ControlFlow<()>, RestoreError> {
        let chain = self.catalog.chain(first).take_while(|segment| segment.beginning().0 < before);
        let mut chain: Vec<Object> = chain.collect();
        chain.reverse();
        let mut earlier_ends = chain.iter().skip(1).map(|segment| segment.revision);
        let mut segments = Prefetch::new(&self.objects, &chain);
        while let Some((segment, opened)) = segments.next().await {
            let failed = RestoreError::of(segment);
            let wanted = earlier_ends.next().unwrap_or(first) + 1..before;
            let mut frames = opened.map_err(failed)?;
            joints.begin(segment);
            while let Some(changes) = frames.next().await.map_err(failed)? {
                joints.changes(segment, &changes)?;
                let events = changes.events.into_iter().filter(|event| wanted.contains(&event.revision));
                events.for_each(|event| reader.change(event));
            }
            joints.end(segment)?;
            if reader.end_object().is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn read_full(
        &self,
        revision: Revision,
        before: Revision,
        reader: &mut impl TrailReader,
    ) -> Result<ControlFlow<()>, RestoreError> {
        let full = self.catalog.plan(revision).expect("a span begins with a full backup").full;
        let failed = RestoreError::of(full);
        let mut pieces = self.objects.full(full).await.map_err(failed)?;
        while let Some(piece) = pieces.next(&drop).await.map_err(failed)? {
            if let Piece::Block(records) = piece {
                let older = records.into_iter().filter(|(_, state, _)| state.revision < before);
                older.for_each(|record| reader.record(record));
            }
        }
        Ok(reader.end_object())
    }
}
