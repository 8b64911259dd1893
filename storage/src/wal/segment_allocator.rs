//! A thread that creates segments in advance and removes purged ones, so that the writer waits for neither. It also
//! drops large values.
//!
//! Invariant: it never touches a segment that the writer uses.

use std::any::Any;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{sync_channel, Receiver, SyncSender};
use std::sync::Arc;

use super::completions::Completions;
use super::disk::Disk;
use super::segment::{self, NewSegment, Segment};
use crate::worker::Worker;

/// Queued jobs: at most one segment to create, and one to remove for each purge.
const JOBS_MAX: usize = 64;

enum Job {
    Create { new: NewSegment, created: SyncSender<io::Result<Segment>> },
    Remove(u64),
    Drop(#[expect(dead_code, reason = "dropping it is the job")] Box<dyn Any + Send>),
}

pub(super) struct SegmentAllocator {
    disk: Arc<dyn Disk>,
    thread: Worker<Job>,
    next: Option<Receiver<io::Result<Segment>>>,
    stop: Arc<AtomicBool>,
}

impl SegmentAllocator {
    pub(super) fn start(disk: Arc<dyn Disk>, completions: Arc<Completions>) -> io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let (thread_disk, thread_stop) = (disk.clone(), stop.clone());
        let run = move |jobs| run(&*thread_disk, &jobs, &thread_stop, &completions);
        Ok(Self { disk, thread: Worker::start("log-files", JOBS_MAX, run)?, next: None, stop })
    }

    /// Starts to create the next segment, unless that was requested before.
    pub(super) fn prepare(&mut self, new: NewSegment) {
        if self.next.is_none() {
            let (created, next) = sync_channel(1);
            self.send(Job::Create { new, created });
            self.next = Some(next);
        }
    }

    /// Returns the next segment, and creates it now if it was not prepared.
    pub(super) fn take(&mut self, new: NewSegment) -> io::Result<Segment> {
        if let Some(next) = self.next.take() {
            match next.recv() {
                Ok(Ok(segment)) => return Ok(segment),
                // There may be space again by now.
                Ok(Err(error)) if error.kind() == io::ErrorKind::StorageFull => {}
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(io::Error::other("the thread that creates segments has ended")),
            }
        }
        segment::create(&*self.disk, new, &self.stop)
    }

    pub(super) fn remove(&self, number: u64) {
        self.send(Job::Remove(number));
    }

    pub(super) fn drop_later(&self, value: Box<dyn Any + Send>) {
        self.send(Job::Drop(value));
    }

    fn send(&self, job: Job) {
        if self.thread.requests().send(job).is_err() {
            log::error!("the thread that creates segments of the log has ended");
        }
    }
}

impl Drop for SegmentAllocator {
    fn drop(&mut self) {
        // Interrupts the creation of a segment, but finishes all removals.
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn run(disk: &dyn Disk, jobs: &Receiver<Job>, stop: &AtomicBool, completions: &Completions) {
    for job in jobs {
        match job {
            Job::Create { new, created } => {
                let (number, result) = (new.number, segment::create(disk, new, stop));
                match &result {
                    Ok(_) => {}
                    Err(error) if stop.load(Ordering::Relaxed) => log::debug!("segment {number}: {error}"),
                    Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                        log::warn!("no space for the next segment of the Raft log: {error}");
                    }
                    Err(error) => {
                        completions.fail(&format!("cannot create segment {number}: {error}"));
                    }
                }
                // The log may have been closed meanwhile.
                drop(created.send(result));
            }
            Job::Remove(number) => {
                // Synced one by one, so that a crash cannot leave a gap between segments.
                let removed = disk.remove(&segment::name(number)).and_then(|()| disk.sync());
                if let Err(error) = removed {
                    completions.fail(&format!("cannot remove segment {number}: {error}"));
                    return;
                }
            }
            Job::Drop(_) => {}
        }
    }
}
