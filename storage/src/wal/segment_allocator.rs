//! Creates segments in advance and removes purged ones, so that the writer waits for neither.
//!
//! Each job has its own thread. A purge removes many files, which can take seconds if the file system discards their blocks, and the
//! next segment must not wait for that. Invariant: neither thread touches a segment that the writer uses.

use std::any::Any;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{sync_channel, Receiver, SyncSender};
use std::sync::Arc;

use super::completions::Completions;
use super::disk::Disk;
use super::segment::{self, NewSegment, Segment};
use crate::disk_space::lacks_space;
use crate::worker::Worker;

/// Each purge queues two removals: one of cached entries, and one of segments.
const REMOVALS_MAX: usize = 64;

struct Creation {
    new: NewSegment,
    created: SyncSender<io::Result<Segment>>,
}

enum Removal {
    /// The numbers are in ascending order.
    Segments(Vec<u64>),
    Memory(#[expect(dead_code, reason = "dropping it is the job")] Box<dyn Any + Send>),
}

pub(super) struct SegmentAllocator {
    disk: Arc<dyn Disk>,
    creator: Worker<Creation>,
    remover: Worker<Removal>,
    next: Option<Receiver<io::Result<Segment>>>,
    stop: Arc<AtomicBool>,
}

impl SegmentAllocator {
    pub(super) fn start(disk: Arc<dyn Disk>, completions: Arc<Completions>) -> io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let creator = Worker::start("log-files", 1, {
            let disk = disk.clone();
            let stop = stop.clone();
            let completions = completions.clone();
            move |creations| create_segments(&*disk, &creations, &stop, &completions)
        })?;
        let remover = Worker::start("log-purge", REMOVALS_MAX, {
            let disk = disk.clone();
            move |removals| remove_segments(&*disk, &removals, &completions)
        })?;
        Ok(Self { disk, creator, remover, next: None, stop })
    }

    /// Starts to create the next segment, unless that was requested before.
    pub(super) fn prepare(&mut self, new: NewSegment) {
        if self.next.is_none() {
            let (created, next) = sync_channel(1);
            send(&self.creator, Creation { new, created });
            self.next = Some(next);
        }
    }

    /// Returns the next segment, and creates it now if it was not prepared.
    pub(super) fn take(&mut self, new: NewSegment) -> io::Result<Segment> {
        if let Some(next) = self.next.take() {
            match next.recv() {
                Ok(Ok(segment)) => return Ok(segment),
                // There may be space again by now.
                Ok(Err(error)) if lacks_space(&error) => {}
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(io::Error::other("the thread that creates segments has ended")),
            }
        }
        segment::create(&*self.disk, new, &self.stop)
    }

    pub(super) fn remove(&self, numbers: Vec<u64>) {
        if !numbers.is_empty() {
            send(&self.remover, Removal::Segments(numbers));
        }
    }

    pub(super) fn drop_later(&self, value: Box<dyn Any + Send>) {
        send(&self.remover, Removal::Memory(value));
    }
}

impl Drop for SegmentAllocator {
    fn drop(&mut self) {
        // Interrupts the creation of a segment, but finishes all removals.
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn send<T: Send + 'static>(worker: &Worker<T>, job: T) {
    if worker.requests().send(job).is_err() {
        log::error!("a thread that creates or removes segments of the log has ended");
    }
}

fn create_segments(
    disk: &dyn Disk,
    creations: &Receiver<Creation>,
    stop: &AtomicBool,
    completions: &Completions,
) {
    for Creation { new, created } in creations {
        let result = segment::create(disk, new, stop);
        match &result {
            Ok(_) => {}
            Err(error) if stop.load(Ordering::Relaxed) => log::debug!("segment {}: {error}", new.number),
            Err(error) if lacks_space(error) => {
                log::warn!("no space for the next segment of the Raft log: {error}");
            }
            Err(error) => {
                completions.fail(&format!("cannot create segment {}: {error}", new.number));
            }
        }
        // The log may have been closed meanwhile, and then nobody receives the segment.
        let _ = created.send(result);
    }
}

fn remove_segments(disk: &dyn Disk, removals: &Receiver<Removal>, completions: &Completions) {
    for removal in removals {
        // A `Removal::Memory` needs no work: it is freed at the end of this iteration.
        let Removal::Segments(numbers) = removal else { continue };
        for number in numbers {
            // Each removal is synced, so that a crash cannot leave a gap between segments.
            let removed = disk.remove(&segment::name(number)).and_then(|()| disk.sync());
            if let Err(error) = removed {
                completions.fail(&format!("cannot remove segment {number}: {error}"));
                return;
            }
        }
    }
}
