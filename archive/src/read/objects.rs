//! Opens the full backups and segments of one cluster.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use tokio::task::JoinHandle;
use vaultdb_kv::backup::{BackupDecoder, DecodeError, Piece};
use vaultdb_kv::{Lease, LeaseId};

use crate::encryption::Identities;
use crate::error::ArchiveError;
use crate::line::cluster_of;
use crate::object::Object;
use crate::segment::SegmentReader;
use crate::store::{Archive, ObjectReader};

/// A day has thousands of segments, and S3 takes tens of milliseconds to begin each answer.
const PREFETCHED_MAX: usize = 32;
/// A larger segment would stall its connection until its turn comes.
const PREFETCHED_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(super) struct Objects {
    pub archive: Archive,
    /// The folder of the line.
    pub cluster_id: String,
    pub identities: Identities,
}

impl Objects {
    async fn open(&self, object: &Object) -> Result<ObjectReader, ArchiveError> {
        ObjectReader::open(&self.archive, &self.cluster_id, object, &self.identities).await
    }

    pub async fn full(&self, object: Object) -> Result<FullReader<'_>, ArchiveError> {
        let (input, decoder) = (self.open(&object).await?, BackupDecoder::default());
        let cluster_id = cluster_of(&self.cluster_id);
        Ok(FullReader { input, decoder, cluster_id, object, leases: HashSet::new(), postponed: None })
    }

    pub async fn segment(self: Arc<Self>, object: Object) -> Result<SegmentReader, ArchiveError> {
        SegmentReader::begin(self.open(&object).await?, cluster_of(&self.cluster_id), object).await
    }
}

pub(super) struct FullReader<'o> {
    input: ObjectReader,
    decoder: BackupDecoder,
    cluster_id: &'o str,
    object: Object,
    /// Those that were returned.
    leases: HashSet<LeaseId>,
    postponed: Option<Piece>,
}

impl FullReader<'_> {
    /// `None` once the backup is known to be complete. `progress` gets the number of bytes that were read.
    pub async fn next(&mut self, progress: &impl Fn(u64)) -> Result<Option<Piece>, ArchiveError> {
        if self.postponed.is_some() {
            return Ok(self.postponed.take());
        }
        while self.decoder.wants() > 0 {
            let read_before = self.input.stored_bytes();
            let bytes = self.input.read(self.decoder.wants()).await?;
            progress(self.input.stored_bytes() - read_before);
            match self.decoder.take(&bytes).map_err(|error| not_decoded(self.input.url(), error))? {
                Some(Piece::Header(header))
                    if (&*header.cluster_id, header.revision) != (self.cluster_id, self.object.revision) =>
                {
                    let (id, revision) = (header.cluster_id.escape_debug(), header.revision);
                    return Err(self.input.damaged(format!("it has revision {revision} of cluster {id}")));
                }
                Some(piece) => return Ok(Some(self.after_its_leases(piece))),
                None => {}
            }
        }
        match self.input.read(1).await?.is_empty() {
            true => Ok(None),
            false => Err(not_decoded(self.input.url(), self.decoder.cut_off(0).into())),
        }
    }

    /// A backup lacks the leases that had ended when it was written, which at a standby can be long after its revision. Their keys
    /// belong to the moment all the same, so such leases are returned first.
    fn after_its_leases(&mut self, piece: Piece) -> Piece {
        match &piece {
            Piece::Leases(leases) => self.leases.extend(leases.iter().map(|lease| lease.terms.id)),
            Piece::Block(records) => {
                let ids = records.iter().filter_map(|(_, record, _)| record.lease);
                let missing =
                    Vec::from_iter(ids.filter(|id| self.leases.insert(*id)).map(Lease::of_unknown_terms));
                if !missing.is_empty() {
                    self.postponed = Some(piece);
                    return Piece::Leases(missing);
                }
            }
            _ => {}
        }
        piece
    }
}

pub(super) fn not_decoded(object: &str, error: DecodeError) -> ArchiveError {
    let object = object.to_owned();
    match error {
        DecodeError::Damaged(damage) => {
            ArchiveError::Damaged { object, reason: format!("at byte {}, {}", damage.offset, damage.reason) }
        }
        DecodeError::UnknownFormat { found, known } => ArchiveError::UnknownFormat { object, found, known },
    }
}

type Opened = Result<SegmentReader, ArchiveError>;

/// Opens segments ahead of their turn.
pub(super) struct Prefetch<'o> {
    objects: &'o Arc<Objects>,
    later: std::slice::Iter<'o, Object>,
    next: VecDeque<(Object, Option<JoinHandle<Opened>>)>,
}

impl<'o> Prefetch<'o> {
    pub fn new(objects: &'o Arc<Objects>, segments: &'o [Object]) -> Self {
        Self { objects, later: segments.iter(), next: VecDeque::new() }
    }

    pub async fn next(&mut self) -> Option<(Object, Opened)> {
        for &object in self.later.by_ref().take(PREFETCHED_MAX - self.next.len()) {
            let is_small = object.bytes <= PREFETCHED_BYTES_MAX;
            self.next
                .push_back((object, is_small.then(|| tokio::spawn(self.objects.clone().segment(object)))));
        }
        Some(match self.next.pop_front()? {
            (object, Some(opening)) => (object, opening.await.expect("opening a segment does not panic")),
            (object, None) => (object, self.objects.clone().segment(object).await),
        })
    }
}
