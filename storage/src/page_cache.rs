//! Drops the kernel's cached pages of files, which hide damage on the disk from a verification.
//!
//! Failures are ignored, because the read that follows reports what matters. Only Linux has the call.

use std::fs::File;
use std::num::NonZeroU64;
use std::path::Path;

use crate::durable_fs;

/// Evicts the first `bytes` of the file, or all of it.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &File, bytes: Option<NonZeroU64>) {
    let _ = rustix::fs::fadvise(file, 0, bytes, rustix::fs::Advice::DontNeed);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn evict(_: &File, _: Option<NonZeroU64>) {}

pub(crate) fn evict_path(path: &Path) {
    if let Ok(file) = File::open(path) {
        evict(&file, None);
    }
}

/// Evicts the files of a directory whose names are chosen.
pub(crate) fn evict_dir(dir: &Path, is_chosen: impl Fn(&str) -> bool) {
    let names = durable_fs::names(dir).unwrap_or_default();
    names.iter().filter(|name| is_chosen(name)).for_each(|name| evict_path(&dir.join(name)));
}
