//! Background threads that end when they are no longer needed.

use std::io;
use std::sync::mpsc::{sync_channel, Receiver, SyncSender};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use vaultdb_kv::vital_thread;

/// When it is dropped, its channel is closed, and the thread is joined, since it may use files.
pub(crate) struct Worker<T> {
    requests: Option<SyncSender<T>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl<T: Send + 'static> Worker<T> {
    /// `run` must return once the channel is closed.
    pub(crate) fn start(
        name: &str,
        requests_max: usize,
        run: impl FnOnce(Receiver<T>) + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, requested) = sync_channel(requests_max);
        let thread = vital_thread::spawn(name, move || run(requested))?;
        Ok(Self { requests: Some(requests), thread: Mutex::new(Some(thread)) })
    }

    pub(crate) fn requests(&self) -> &SyncSender<T> {
        self.requests.as_ref().expect("it is not being dropped")
    }

    /// The thread will not be joined.
    pub(crate) fn detach(&self) {
        self.thread.lock().take();
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        self.requests = None;
        let Some(thread) = self.thread.get_mut().take() else { return };
        let name = thread.thread().name().unwrap_or_default().to_owned();
        if thread.join().is_err() {
            log::error!("the thread {name} panicked");
        }
    }
}
