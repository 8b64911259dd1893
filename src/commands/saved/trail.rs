//! Reads the authors and notes that an archive or a backup has kept, for `log --from` and `history --from`.
//!
//! Invariant: a revision is passed on only after its object was read and verified.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use clap::Args;
use vaultdb_archive::read::TrailReader;
use vaultdb_archive::Point;
use vaultdb_client::{ChangedKey, KeyHistory, KeyVersion, LogEntry};
use vaultdb_kv::backup::{Piece, Record};
use vaultdb_kv::limits::LOG_KEYS_MAX;
use vaultdb_kv::{unix_ms, Key, KeyEvent, Moment, Revision};

use super::source::ArchiveArgs;
use crate::commands::backup::{read_backup, Input, Place};
use crate::commands::output::remark;
use crate::failure::Failure;

#[derive(Debug, Args)]
pub struct TrailArgs {
    /// Read an archive, and no cluster: s3://BUCKET/PREFIX or a directory. history also reads a backup file
    #[arg(long, value_name = "SOURCE")]
    pub from: Option<PathBuf>,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// Chooses the changes that the log shows.
pub struct LogFilter<'a> {
    pub prefix: &'a [u8],
    pub by: Option<&'a str>,
    pub since: Option<Moment>,
    pub before: Revision,
}

impl TrailArgs {
    /// Passes the revisions to `show`, newest first, for as long as that returns `true`.
    pub async fn log(
        &self,
        source: &Path,
        filter: LogFilter<'_>,
        show: impl FnMut(&LogEntry) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let Place::Archive(location) = Place::parse_source(source, &[]).map_err(Failure::usage)? else {
            return Err(Failure::usage(
                "a backup file has no changes, so log needs an archive. For the author of one key, use `vaultdb history KEY --from`",
            ));
        };
        let trail = self.archive.choose(&location, None).await?.into_trail();
        let before = filter.before;
        let since_ms = filter.since.and_then(|since| since.unix_ms(unix_ms()));
        let mut log =
            Log { filter, since_ms, entries: Vec::new(), has_reached_since: false, show, failure: None };
        trail.read(before, &mut log).await?;
        log.failure.map_or(Ok(()), Err)
    }

    /// Returns up to `limit` versions of a key before a revision, newest first.
    pub async fn history(
        &self,
        source: &Path,
        key: &Key,
        before: Revision,
        limit: usize,
    ) -> Result<KeyHistory, Failure> {
        let found = KeyHistory { versions: Vec::new(), next: None, oldest_revision: 0 };
        let mut versions = Versions { key, limit, found, of_object: Vec::new() };
        match Place::parse_source(source, &[]).map_err(Failure::usage)? {
            Place::Archive(location) => {
                self.archive.choose(&location, None).await?.into_trail().read(before, &mut versions).await?
            }
            Place::File(file) => versions.read_file(&file, before)?,
        }
        Ok(versions.found)
    }
}

fn remark_on_gap(first: Point) {
    remark(&format!("the archive has a gap: it lacks changes up to revision {}", first.revision));
}

struct Log<'a, F> {
    filter: LogFilter<'a>,
    /// The time that `since` means, unless it is a revision.
    since_ms: Option<u64>,
    /// The wanted revisions of the current segment, oldest first.
    entries: Vec<LogEntry>,
    has_reached_since: bool,
    show: F,
    failure: Option<Failure>,
}

impl<F> Log<'_, F> {
    fn is_too_old(&self, Point { revision, time_ms }: Point) -> bool {
        match self.filter.since {
            Some(Moment::Revision(since)) => revision <= since,
            _ => self.since_ms.is_some_and(|since_ms| time_ms <= since_ms),
        }
    }
}

impl<F: FnMut(&LogEntry) -> Result<bool, Failure>> TrailReader for Log<'_, F> {
    const READS_RECORDS: bool = false;

    fn change(&mut self, event: KeyEvent) {
        let KeyEvent { revision, time_ms, .. } = event;
        if self.is_too_old(Point { revision, time_ms }) {
            self.has_reached_since = true;
            return;
        }
        let is_by = |wanted| event.author.as_ref().is_some_and(|author| author.matches(wanted));
        if !event.key.as_bytes().starts_with(self.filter.prefix) || !self.filter.by.is_none_or(is_by) {
            return;
        }
        let same = self.entries.pop_if(|last| last.revision == revision);
        let mut entry = same.unwrap_or_else(|| LogEntry::empty(revision, &event.attribution()));
        entry.count += 1;
        if entry.keys.len() < LOG_KEYS_MAX {
            entry.keys.push(ChangedKey { key: event.key.into(), deleted: event.after.is_none() });
        }
        self.entries.push(entry);
    }

    fn end_object(&mut self) -> ControlFlow<()> {
        while let Some(entry) = self.entries.pop() {
            let shown = (self.show)(&entry);
            if shown != Ok(true) {
                self.failure = shown.err();
                return ControlFlow::Break(());
            }
        }
        break_if(self.has_reached_since)
    }

    fn end_span(&mut self, first: Point, has_earlier: bool) -> ControlFlow<()> {
        match has_earlier {
            _ if self.is_too_old(first) => return ControlFlow::Break(()),
            true => remark_on_gap(first),
            false => remark(&format!("the archive has no changes up to revision {}", first.revision)),
        }
        ControlFlow::Continue(())
    }
}

struct Versions<'a> {
    key: &'a Key,
    limit: usize,
    found: KeyHistory,
    /// The versions in the current object, oldest first.
    of_object: Vec<KeyVersion>,
}

impl Versions<'_> {
    fn read_file(&mut self, file: &Path, before: Revision) -> Result<(), Failure> {
        let (name, Input::Backup(input)) = Input::open(file, &std::env::temp_dir())? else {
            return Err(Failure::Other(
                "the data of etcd have no times or authors: use `vaultdb get KEY --from`".into(),
            ));
        };
        for piece in read_backup(name, input, "reading") {
            match piece? {
                Piece::Header(header) => self.found.oldest_revision = header.revision,
                Piece::Block(records) => {
                    records
                        .into_iter()
                        .filter(|(_, state, _)| state.revision < before)
                        .for_each(|record| self.record(record));
                }
                Piece::Credentials(_) | Piece::Leases(_) | Piece::End(_) => {}
            }
        }
        self.found.versions.append(&mut self.of_object);
        Ok(())
    }
}

impl TrailReader for Versions<'_> {
    const READS_RECORDS: bool = true;

    fn change(&mut self, event: KeyEvent) {
        if event.key == *self.key {
            self.of_object.push(event.into());
        }
    }

    fn record(&mut self, (key, state, attribution): Record) {
        if key == *self.key {
            self.of_object.push(KeyVersion::new(state.revision, Some(state), &attribution));
        }
    }

    fn end_object(&mut self) -> ControlFlow<()> {
        // The full backup after a gap may have a version that the span before the gap has, too.
        let oldest = self.found.versions.last().map_or(Revision::MAX, |last| last.revision);
        self.found
            .versions
            .extend(self.of_object.drain(..).rev().filter(|version| version.revision < oldest));
        self.found.versions.truncate(self.limit);
        break_if(self.found.versions.len() == self.limit)
    }

    fn end_span(&mut self, first: Point, has_earlier: bool) -> ControlFlow<()> {
        self.found.oldest_revision = first.revision;
        if has_earlier {
            remark_on_gap(first);
        }
        ControlFlow::Continue(())
    }
}

fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}
