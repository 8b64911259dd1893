//! Checks that objects belong to one history: wherever one of them begins or ends, all must have the same mark (ADR 41).

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use vaultdb_kv::backup::Piece;
use vaultdb_kv::Revision;

use super::objects::Objects;
use crate::error::ArchiveError;
use crate::object::Object;
use crate::segment::Changes;

pub(super) struct Joints<'o> {
    objects: &'o Objects,
    /// With the first object that told it.
    marks: BTreeMap<Revision, Option<(u64, Object)>>,
    /// How far the current segment was read.
    passed: Revision,
}

impl<'o> Joints<'o> {
    pub fn between<'l>(objects: &'o Objects, listed: impl Iterator<Item = &'l Object>) -> Self {
        let revisions = listed.flat_map(|object| [object.beginning().0, object.revision]);
        Self { objects, marks: revisions.map(|revision| (revision, None)).collect(), passed: 0 }
    }

    pub fn piece(&mut self, full: Object, piece: &Piece) -> Result<(), ArchiveError> {
        let mark = if let Piece::Header(header) = piece { header.mark } else { None };
        mark.map_or(Ok(()), |mark| self.compare(full, full.revision, mark))
    }

    pub fn begin(&mut self, segment: Object) {
        self.passed = segment.beginning().0;
    }

    pub fn changes(&mut self, segment: Object, changes: &Changes) -> Result<(), ArchiveError> {
        if let Some(mark) = changes.follows {
            self.compare(segment, segment.beginning().0, mark)?;
        }
        changes.events.iter().try_for_each(|event| self.pass(segment, event.revision, event.time_ms))
    }

    pub fn end(&mut self, segment: Object) -> Result<(), ArchiveError> {
        self.pass(segment, segment.revision, 0)
    }

    /// The revisions on the way to this one have no changes.
    fn pass(&mut self, segment: Object, revision: Revision, mark: u64) -> Result<(), ArchiveError> {
        while self.passed < revision {
            let next = self.marks.range((Excluded(self.passed), Included(revision))).next();
            self.passed = next.map_or(revision, |(joint, _)| *joint);
            self.compare(segment, self.passed, if self.passed == revision { mark } else { 0 })?;
        }
        Ok(())
    }

    fn compare(&mut self, object: Object, revision: Revision, mark: u64) -> Result<(), ArchiveError> {
        match self.marks.get_mut(&revision).map(|known| *known.get_or_insert((mark, object))) {
            Some((known, other)) if known != mark => {
                let url = |object| self.objects.archive.url(&self.objects.cluster_id, object);
                Err(ArchiveError::TwoHistories { first: url(&other), second: url(&object), revision })
            }
            Some(_) | None => Ok(()),
        }
    }
}
