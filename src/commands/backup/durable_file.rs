//! Writes a large file, and gives it its name once it is durable.
//!
//! Invariant: after any failure or crash, the name has either the previous file or the whole new one.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{sync_channel, SyncSender, TrySendError};
use std::thread;

use vaultdb_storage::evict_from_page_cache;

use super::input::failed_at;
use crate::commands::block_on::block_on;
use crate::commands::signals::{exit_by, Signals, ENDING_SIGNALS};
use crate::failure::Failure;

/// The file is synced in steps of this size while it grows. One sync at the end would leave the disk idle until then, and would then
/// delay the log of a node on the same disk.
const SYNC_BYTES: usize = 16 << 20;

/// `write` gets a new file and its temporary name. Once that has succeeded and the file is durable, it replaces `file`.
///
/// Errors name `file`, because the temporary one is gone when the user reads them.
pub(super) fn save_as<T>(
    file: &Path,
    write: impl FnOnce(&Path, &mut SyncedFile<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    // The rename would put a file in the place of a link, a pipe or a device, instead of writing to it.
    if fs::symlink_metadata(file).is_ok_and(|found| !found.is_file()) {
        let name = file.display();
        return Err(Failure::usage(format!(
            "{name} is not a regular file: give the path that a link leads to, or - for standard output"
        )));
    }
    let mut partial = file.as_os_str().to_owned();
    // A process ID would repeat in containers, where a killed command may have left its file.
    partial.push(format!(".partial-{:016x}", fastrand::u64(..)));
    let partial = PathBuf::from(partial);
    remove_on_signal(partial.clone())?;
    let out = File::create_new(&partial).map_err(failed_at(file))?;
    let saved = write_durably(file, &out, |out| write(&partial, out)).and_then(|written| {
        fs::rename(&partial, file).map_err(failed_at(file))?;
        // The new name is durable only once its directory is synced.
        File::open(parent(file)).and_then(|dir| dir.sync_all()).map_err(failed_at(file))?;
        Ok(written)
    });
    if saved.is_err() {
        // The removal fails if the file has already been renamed. The first error is the one to report.
        let _ = fs::remove_file(&partial);
    }
    saved
}

/// Makes a signal remove the file before it ends the process. A part of a backup has keys, too.
fn remove_on_signal(file: PathBuf) -> Result<(), Failure> {
    let (sender, is_caught) = sync_channel(1);
    thread::spawn(move || {
        block_on::<()>(async {
            let mut signals = Signals::catch(ENDING_SIGNALS, []).map_err(Failure::other)?;
            // The receiver waits for this.
            let _ = sender.send(());
            let signal = signals.next().await;
            // The file may have its final name by now.
            let _ = fs::remove_file(file);
            exit_by(signal)
        })
    });
    is_caught.recv().map_err(|_| Failure::other("cannot catch signals"))
}

pub(super) fn parent(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn write_durably<T>(
    name: &Path,
    file: &File,
    write: impl FnOnce(&mut SyncedFile<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (sync_requests, requested) = sync_channel(1);
    let written = thread::scope(|scope| {
        let syncer = scope.spawn(move || requested.iter().try_for_each(|()| sync_step(file)));
        let written = write(&mut SyncedFile { file, unsynced_bytes: 0, sync_requests });
        // The kernel reports a lost write only once, so the last sync would not repeat this error.
        let synced = syncer.join().expect("syncing does not panic");
        synced.map_err(failed_at(name))?;
        written
    })?;
    file.sync_all().map_err(failed_at(name))?;
    Ok(written)
}

/// The synced pages leave the page cache. Nobody reads them soon, and they would displace those of a node on this machine.
fn sync_step(file: &File) -> io::Result<()> {
    file.sync_data()?;
    evict_from_page_cache(file);
    Ok(())
}

/// A file that another thread syncs. A write never waits for that thread, because the node ends a download that is not read.
pub(super) struct SyncedFile<'f> {
    file: &'f File,
    unsynced_bytes: usize,
    sync_requests: SyncSender<()>,
}

impl Write for SyncedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES {
            if let Err(TrySendError::Disconnected(())) = self.sync_requests.try_send(()) {
                return Err(io::Error::other("a sync has failed"));
            }
            self.unsynced_bytes = 0;
        }
        let count = self.file.write(bytes)?;
        self.unsynced_bytes += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
