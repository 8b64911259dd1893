//! Compares the keys of the source at a revision with the local ones, in ascending order and in constant memory.

use std::collections::VecDeque;
use std::time::Duration;

use futures::TryStreamExt;
use vaultdb_kv::follow::KeyChange;
use vaultdb_kv::{Key, KeyBounds, Revision, Versioned};
use vaultdb_storage::{History, ReadFailure};

use super::connection::Connection;
use super::failure::Failure;
use super::standby::{Standby, ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX};
use crate::source::interface::{SourcePage, SourceStream};

/// Limits the time of one read of the store.
const STRETCH_KEYS_MAX: usize = 20_000;

pub(super) struct Comparison<'a> {
    standby: &'a Standby,
    connection: &'a Connection,
    patience: Duration,
    pages: SourceStream<SourcePage>,
    cursor: Cursor,
    /// The keys of the source that there were to compare at the beginning.
    pub source_keys: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Revisions {
    pub local: Revision,
    pub source: Revision,
}

/// Consecutive keys that were compared.
#[derive(Default)]
pub(super) struct Stretch {
    /// They turn the local keys into those of the source, and fit into one log entry.
    pub changes: Vec<KeyChange>,
    pub last_key: Option<Key>,
    pub source_keys: u64,
    /// The highest revision of the records that are equal on both sides.
    pub newest_equal: Revision,
    keys: usize,
    bytes: usize,
    is_full: bool,
}

#[derive(Default)]
struct Cursor {
    revisions: Revisions,
    /// `None` at the end.
    unread: Option<KeyBounds>,
    /// What is left of the current page.
    records: VecDeque<(Key, Versioned)>,
    has_all_pages: bool,
}

impl<'a> Comparison<'a> {
    /// Begins with the first key, or after `last_key`. `patience` limits the wait for each page.
    pub async fn begin(
        standby: &'a Standby,
        connection: &'a Connection,
        revisions: Revisions,
        last_key: Option<&Key>,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let unread = last_key.map(|key| KeyBounds::default().after(key)).unwrap_or_default();
        let pages = connection.client.pages(revisions.source, unread.lower.clone().into());
        let cursor = Cursor { revisions, unread: Some(unread), ..Cursor::default() };
        let mut comparison = Self { standby, connection, patience, pages, cursor, source_keys: 0 };
        comparison.source_keys = comparison.read_page().await?;
        Ok(comparison)
    }

    /// `None` at the end. After an error the comparison cannot be continued.
    pub async fn next(&mut self) -> Result<Option<Stretch>, Failure> {
        if self.cursor.unread.is_none() {
            return Ok(None);
        }
        while self.cursor.records.is_empty() && !self.cursor.has_all_pages {
            self.read_page().await?;
        }
        let mut cursor = std::mem::take(&mut self.cursor);
        let (stretch, cursor) =
            self.standby.read(move |history| Ok((cursor.advance(history)?, cursor))).await?;
        self.cursor = cursor;
        Ok(stretch.last_key.is_some().then_some(stretch))
    }

    /// Returns [`SourcePage::remaining`].
    async fn read_page(&mut self) -> Result<u64, Failure> {
        let Some(page) = self.connection.call(self.patience, self.pages.try_next()).await? else {
            self.cursor.has_all_pages = true;
            return Ok(0);
        };
        for (key, record) in page.records {
            let (key, record) = self.standby.admit(key, Some(record))?;
            self.cursor.records.extend(record.map(|record| (key, record)));
        }
        Ok(page.remaining)
    }
}

impl Cursor {
    /// Goes at most to the end of the page: a local key after it may be on the next one.
    fn advance(&mut self, history: &History<'_>) -> Result<Stretch, ReadFailure> {
        let (mut stretch, unread) = (Stretch::default(), self.unread.take().unwrap_or_default());
        let upper = self.records.back().map(|(last, _)| unread.after(last).lower);
        history.span().check(self.revisions.local)?;
        history.scan(&KeyBounds { upper, ..unread.clone() }, self.revisions.local, false, |stored| {
            let key = stored.item().key;
            self.add_missing(&mut stretch, Some(key));
            let change = match self.records.front().filter(|(next, _)| next.as_bytes() == key) {
                Some((_, record)) if *record == stored.versioned()? => {
                    stretch.newest_equal = stretch.newest_equal.max(record.revision);
                    None
                }
                Some((key, record)) => Some(KeyChange::put(key.clone(), record.clone())),
                None => Some(KeyChange::delete(
                    Key::new(key.to_vec()).expect("a stored key"),
                    self.revisions.source,
                )),
            };
            self.add(&mut stretch, change);
            Ok(!stretch.is_full)
        })?;
        self.add_missing(&mut stretch, None);
        let has_more = stretch.is_full || !self.has_all_pages;
        self.unread = stretch.last_key.as_ref().filter(|_| has_more).map(|last| unread.after(last));
        Ok(stretch)
    }

    /// Adds the keys of the source below the next local key.
    fn add_missing(&mut self, stretch: &mut Stretch, local: Option<&[u8]>) {
        let is_missing = |(key, _): &&(Key, Versioned)| local.is_none_or(|local| key.as_bytes() < local);
        while let Some((key, record)) =
            self.records.front().filter(|next| !stretch.is_full && is_missing(next))
        {
            self.add(stretch, Some(KeyChange::put(key.clone(), record.clone())));
        }
    }

    /// Passes one key, unless the stretch is full. Without a change, it is the next key of the source.
    fn add(&mut self, stretch: &mut Stretch, change: Option<KeyChange>) {
        let bytes = stretch.bytes + change.as_ref().map_or(0, KeyChange::bytes);
        stretch.is_full |= stretch.keys >= STRETCH_KEYS_MAX
            || stretch.changes.len() >= ENTRY_CHANGES_MAX
            || (bytes > ENTRY_BYTES_MAX && !stretch.changes.is_empty());
        if stretch.is_full {
            return;
        }
        stretch.last_key = match &change {
            Some(KeyChange { key, put: None, .. }) => Some(key.clone()),
            Some(_) | None => {
                stretch.source_keys += 1;
                self.records.pop_front().map(|(key, _)| key)
            }
        };
        (stretch.keys, stretch.bytes) = (stretch.keys + 1, bytes);
        stretch.changes.extend(change);
    }
}
