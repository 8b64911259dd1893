//! A simulated disk in memory. It can fill up, any call can fail, and a crash can lose everything that was not synced.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::io::Errno;
use vaultdb_kv::failpoint;

use super::disk::{Disk, DiskFile};
use super::sector::SECTOR_BYTES;

/// The kinds of calls that can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Call {
    Create,
    Rename,
    Remove,
    SyncNames,
    Write,
    Sync,
}

/// The content of each file by name.
pub type Image = BTreeMap<String, Vec<u8>>;

/// The limits of a disk. Beyond them, calls fail with `ENOSPC`. Overwriting needs no space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// No file grows if all files together would then be larger than this.
    pub bytes: u64,
    /// Without inodes, no file can be created.
    pub has_inodes: bool,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { bytes: u64::MAX, has_inodes: true }
    }
}

#[derive(Clone, Default)]
pub struct SimDisk(Arc<Inner>);

#[derive(Default)]
struct Inner {
    state: Mutex<State>,
    /// This is signalled when syncs may continue.
    resumed: Condvar,
    /// Each removal takes this lock.
    removals: Mutex<()>,
}

#[derive(Default)]
struct State {
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    files: Vec<Content>,
    calls: BTreeMap<Call, u64>,
    fail: Option<(Call, u64, io::ErrorKind)>,
    failed: bool,
    paused: bool,
    sync_time: Duration,
    capacity: Capacity,
}

#[derive(Default)]
struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
}

impl SimDisk {
    /// Returns a disk on which all files of `image` are durable.
    pub fn with(image: &Image) -> Self {
        let names: BTreeMap<_, _> = image.keys().cloned().zip(0..).collect();
        let files = image.values().map(|content| Content { now: content.clone(), durable: content.clone() });
        let state = State { durable_names: names.clone(), names, files: files.collect(), ..State::default() };
        Self(Arc::new(Inner { state: Mutex::new(state), ..Inner::default() }))
    }

    /// Returns what a killed process leaves: the current content of all files.
    pub fn image(&self) -> Image {
        let state = self.0.state.lock();
        state.names.iter().map(|(name, id)| (name.clone(), state.files[*id].now.clone())).collect()
    }

    /// Returns what a power loss leaves: everything that was synced, and the unsynced sectors that `keep` selects.
    pub fn crash(&self, mut keep: impl FnMut(&str, usize) -> bool) -> Image {
        let state = self.0.state.lock();
        let mut image = Image::new();
        for (name, id) in &state.durable_names {
            let Content { now, durable, .. } = &state.files[*id];
            let mut content = durable.clone();
            for (i, sector) in now.chunks(SECTOR_BYTES).enumerate() {
                let at = i * SECTOR_BYTES;
                if durable.get(at..at + sector.len()) == Some(sector) || !keep(name, i) {
                    continue;
                }
                content.resize(content.len().max(at + sector.len()), 0);
                content[at..at + sector.len()].copy_from_slice(sector);
            }
            image.insert(name.clone(), content);
        }
        image
    }

    /// Makes the n-th call of this kind fail, counted from 0 and from now on.
    pub fn fail(&self, call: Call, nth: u64, kind: io::ErrorKind) {
        let mut state = self.0.state.lock();
        let before = state.calls.get(&call).copied().unwrap_or(0);
        state.fail = Some((call, before + nth, kind));
    }

    pub fn has_failed(&self) -> bool {
        self.0.state.lock().failed
    }

    pub fn calls(&self, call: Call) -> u64 {
        self.0.state.lock().calls.get(&call).copied().unwrap_or(0)
    }

    pub fn set_sync_time(&self, time: Duration) {
        self.0.state.lock().sync_time = time;
    }

    /// Limits the disk from now on. Files that already exceed the capacity stay as they are.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.0.state.lock().capacity = capacity;
    }

    /// Returns the size of all files together.
    pub fn used_bytes(&self) -> u64 {
        self.0.state.lock().used_bytes()
    }

    /// Makes removals wait until the result is dropped.
    pub fn hold_removals(&self) -> MutexGuard<'_, ()> {
        self.0.removals.lock()
    }

    /// While the disk is paused, syncs wait.
    pub fn pause(&self, paused: bool) {
        self.0.state.lock().paused = paused;
        self.0.resumed.notify_all();
    }
}

impl State {
    fn call(&mut self, call: Call) -> io::Result<()> {
        let count = self.calls.entry(call).or_default();
        *count += 1;
        match self.fail {
            Some((failing, nth, kind)) if failing == call && nth + 1 == *count => {
                self.failed = true;
                Err(kind.into())
            }
            _ => Ok(()),
        }
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|id| self.files[*id].now.len() as u64).sum()
    }

    /// Fails if the file `id` has no space to reach the byte `end`.
    fn check_space(&self, id: usize, end: u64) -> io::Result<()> {
        let growth = end.saturating_sub(self.files[id].now.len() as u64);
        if growth > 0 && self.used_bytes() + growth > self.capacity.bytes {
            return Err(Errno::NOSPC.into());
        }
        Ok(())
    }

    fn file(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for SimDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.state.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.0.state.lock().file(name)?;
        Ok(Arc::new(SimFile { disk: self.0.clone(), id }))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.0.state.lock();
        state.call(Call::Create)?;
        if !state.capacity.has_inodes && !state.names.contains_key(name) {
            return Err(Errno::NOSPC.into());
        }
        let id = state.files.len();
        state.files.push(Content::default());
        state.names.insert(name.to_owned(), id);
        Ok(Arc::new(SimFile { disk: self.0.clone(), id }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.call(Call::Rename)?;
        let id = state.file(from)?;
        state.names.remove(from);
        state.names.insert(to.to_owned(), id);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // The removal waits here while a test holds removals back.
        let hold = self.hold_removals();
        drop(hold);
        let mut state = self.0.state.lock();
        state.call(Call::Remove)?;
        state.file(name)?;
        state.names.remove(name);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.call(Call::SyncNames)?;
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn path(&self) -> &Path {
        Path::new("sim")
    }
}

struct SimFile {
    disk: Arc<Inner>,
    id: usize,
}

impl DiskFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.state.lock().files[self.id].now.len() as u64)
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        let state = self.disk.state.lock();
        let rest = state.files[self.id].now.get(at as usize..).unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.check_space(self.id, at + bytes.len() as u64)?;
        let called = state.call(Call::Write);
        // A failed write may have written a part.
        let bytes = if called.is_ok() { bytes } else { &bytes[..bytes.len() / 2] };
        let at = at as usize;
        let end = at + bytes.len();
        let now = &mut state.files[self.id].now;
        now.resize(now.len().max(end), 0);
        now[at..end].copy_from_slice(bytes);
        called
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.write_at(&vec![0; bytes as usize], 0)
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        let sync_time = state.sync_time;
        if !sync_time.is_zero() {
            MutexGuard::unlocked(&mut state, || std::thread::sleep(sync_time));
        }
        while state.paused {
            self.disk.resumed.wait(&mut state);
        }
        state.call(Call::Sync)?;
        if failpoint::is_on("fsync-without-effect") {
            return Ok(());
        }
        let Content { now, durable } = &mut state.files[self.id];
        durable.clone_from(now);
        Ok(())
    }
}
