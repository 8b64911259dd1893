//! Finds how much of a log is intact, without changing it.
//!
//! Each segment begins with the state of the log. So the segments after a damaged one still have the vote and the last entries.

use super::disk::Disk;
use super::log_store::Payload;
use super::recover::{segment_numbers, Scan};
use super::segment;
use crate::error::StorageError;
use crate::types::LogId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogReport {
    /// The first damage that was found.
    pub damage: Option<String>,
    /// `None` if the end of the log is damaged. The node may then have forgotten a vote or an entry that others rely on.
    pub intact: Option<IntactLog>,
}

/// The whole log, or its segments after the last damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IntactLog {
    pub(super) first_segment: u64,
    /// The state must contain all entries before this one.
    pub first_index: u64,
    pub committed: Option<LogId>,
    pub last: Option<LogId>,
}

impl IntactLog {
    /// Whether the log has all entries after this one.
    pub fn continues(&self, applied: Option<LogId>) -> bool {
        applied.map_or(0, |id| id.index + 1) >= self.first_index
    }
}

/// `marked` is the batch in the end mark.
pub(super) fn inspect<P: Payload>(disk: &dyn Disk, marked: u64) -> Result<LogReport, StorageError> {
    let mut numbers = segment_numbers(disk)?;
    for file in numbers.iter().filter_map(|number| disk.open(&segment::name(*number)).ok()) {
        file.evict(None);
    }
    let mut damage = None;
    while let Some(&first_segment) = numbers.first() {
        let mut scan = Scan::<P>::new(disk, 0);
        match scan.read_all(&numbers, marked) {
            Ok(_) => {
                let damage = damage.or(scan.check_beginning().err().map(|error| error.to_string()));
                let (state, first_index) = (scan.tail.state, scan.first_index());
                let intact =
                    IntactLog { first_segment, first_index, committed: state.committed, last: state.last };
                return Ok(LogReport { damage, intact: Some(intact) });
            }
            Err(error) if error.is_damage() => damage = damage.or(Some(error.to_string())),
            Err(error) => return Err(error),
        }
        // The lost end of a segment shows only in the next one, which may be intact itself.
        numbers.retain(|number| *number > first_segment && *number >= scan.segment);
    }
    let empty = || StorageError::corrupt(disk.path().display(), "it is empty").to_string();
    Ok(LogReport { damage: Some(damage.unwrap_or_else(empty)), intact: None })
}
