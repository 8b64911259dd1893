//! Damages a valid log once and checks that recovery reports it or finds every entry. Only the last batch may be missing,
//! if the damage looks like an interrupted write.

use vaultdb_storage::fuzzing::{check_vote, frame, put_record, sectors_for, LogState, Record, SECTOR_BYTES};
use vaultdb_storage::sim_disk::Image;
use vaultdb_storage::{LogId, Vote};

use crate::input::{name, Input};
use crate::Blob;

const SEGMENT_BYTES: usize = 4096;

#[derive(Default)]
struct Log {
    image: Image,
    segment: u64,
    content: Vec<u8>,
    batch: u64,
    state: LogState,
    durable: LogState,
    entries: Vec<(LogId, Blob)>,
    payload: Vec<u8>,
    /// In the last segment.
    last_batch: std::ops::Range<usize>,
}

impl Log {
    fn step(&mut self, input: &mut Input<'_>) {
        let (next, term) = self.state.last.map_or((1, 1), |last| (last.index + 1, last.term));
        let argument = input.byte();
        match input.byte() % 8 {
            0..=3 => {
                let id = LogId { term: term + u64::from(argument % 5 == 4), index: next };
                let blob = Blob(vec![argument; usize::from(input.byte()) * 5]);
                put_record(&mut self.payload, &Record::Entry(id, &blob.0));
                self.entries.push((id, blob));
                self.state.last = Some(id);
            }
            4 => {
                let vote = Vote { term: u64::from(argument), node_id: 1, committed: argument & 1 == 1 };
                if check_vote(self.state.vote, vote).is_ok() {
                    put_record(&mut self.payload, &Record::Vote(vote));
                    self.state.vote = Some(vote);
                }
            }
            5 => {
                let index = next.saturating_sub(u64::from(argument % 8));
                let held = self.entries.iter().map(|(id, _)| *id).find(|id| id.index == index);
                if let Some(id) =
                    held.filter(|id| self.state.committed.is_none_or(|saved| id.index > saved.index))
                {
                    put_record(&mut self.payload, &Record::Committed(id));
                    self.state.committed = Some(id);
                }
            }
            6 => {
                let index = next.saturating_sub(u64::from(argument % 8));
                let held = self.entries.iter().map(|(id, _)| *id).find(|id| id.index == index);
                if let Some(keep) =
                    held.filter(|id| self.state.committed.is_none_or(|saved| id.index >= saved.index))
                {
                    put_record(&mut self.payload, &Record::Truncate(Some(keep)));
                    self.entries.retain(|(id, _)| id.index <= keep.index);
                    self.state.last = Some(keep);
                }
            }
            _ => {
                let index = (next + 3).saturating_sub(u64::from(argument % 16));
                let held = self.entries.iter().map(|(id, _)| *id).find(|id| id.index == index);
                let upto = held.unwrap_or(LogId { term, index });
                if self.state.purged.map_or(index > 0, |purged| index > purged.index)
                    && (held.is_some() || index >= next)
                {
                    put_record(&mut self.payload, &Record::Purge(upto));
                    self.entries.retain(|(id, _)| id.index > index);
                    self.state.purged = Some(upto);
                    if self.state.last.is_none_or(|last| last.index <= index) {
                        self.state.last = Some(upto);
                    }
                }
            }
        }
    }

    fn commit(&mut self) {
        if self.payload.is_empty() {
            return;
        }
        let sectors = sectors_for(self.payload.len()) as usize;
        if !self.content.is_empty() && self.content.len() + sectors * SECTOR_BYTES > SEGMENT_BYTES {
            self.close_segment();
        }
        if self.content.is_empty() {
            let mut state = Vec::new();
            put_record(&mut state, &Record::State(self.durable));
            self.payload.splice(0..0, state);
        }
        let at = self.content.len();
        let mut framed = Vec::new();
        frame(&mut framed, self.segment, (at / SECTOR_BYTES) as u64, self.batch, &self.payload);
        self.content.extend_from_slice(&framed);
        self.last_batch = at..self.content.len();
        self.payload.clear();
        self.durable = self.state;
        self.batch += 1;
    }

    fn close_segment(&mut self) {
        let mut content = std::mem::take(&mut self.content);
        content.resize(content.len().max(SEGMENT_BYTES), 0);
        self.image.insert(name(self.segment), content);
        self.segment += 1;
    }
}

pub fn check(input: &mut Input<'_>) {
    let mut log = Log { segment: 1, batch: 1, ..Log::default() };
    let mut before = (LogState::default(), Vec::new());
    let batches = input.byte() % 32;
    for _ in 0..batches {
        let was = (log.state, log.entries.clone());
        let batch = log.batch;
        for _ in 0..input.byte() % 6 {
            log.step(input);
        }
        log.commit();
        if log.batch != batch {
            before = was;
        }
    }
    let last = name(log.segment);
    log.close_segment();
    let expected = (log.state, log.entries);

    // Damages the log, and determines whether that may look like an incomplete last batch.
    let mut image = log.image;
    let count = image.len() as u64;
    let damaged = name(1 + u64::from(input.byte()) % count);
    let content = image.get_mut(&damaged).expect("one of them");
    let at = usize::from(input.short()) % content.len();
    let in_last = damaged == last && log.last_batch.contains(&at);
    let mut may_look_incomplete = false;
    match input.byte() % 4 {
        0 => content[at] ^= input.byte().max(1),
        1 => content[at] = input.byte(),
        2 => {
            let end = (at + usize::from(input.short())).min(content.len());
            content[at..end].fill(0);
            may_look_incomplete = damaged == last && at < log.last_batch.end && at >= log.last_batch.start;
        }
        _ => {
            content.truncate(at);
            may_look_incomplete = damaged == last && at < log.last_batch.end && at >= log.last_batch.start;
        }
    }
    // A sector without its marker looks incomplete.
    may_look_incomplete |= in_last && at % SECTOR_BYTES == SECTOR_BYTES - 1;
    // Several batches at the end may be lost without a trace.
    let nothing_behind = damaged == last && at < log.last_batch.start;
    match crate::open(&image) {
        None => {}
        Some(found) if found == expected => {}
        Some(found) if may_look_incomplete && found == before => {}
        Some(_) if nothing_behind && image[&damaged].iter().skip(at).all(|byte| *byte == 0) => {}
        Some(found) => {
            panic!("damaged at byte {at} of {damaged}, found {:?} instead of {:?}", found.0, expected.0)
        }
    }
}
