//! The cluster secret in a data directory, and a copy of it with a checksum.
//!
//! People read, edit and delete `cluster-secret`, and earlier releases take each of its lines for a secret. So the file cannot have a
//! checksum of its own. Invariant: a file that a person has given other secrets is never replaced by the copy.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use vaultdb_kv::ClusterSecrets;
use vaultdb_storage::{write_atomic, StorageError, VersionedFile};

pub(super) const FILE: &str = "cluster-secret";
const COPY: VersionedFile = VersionedFile { name: "cluster-secret-copy.json", format: 1 };

#[derive(Serialize, Deserialize)]
struct Copy {
    text: String,
}

/// A copy that is damaged itself counts as none. The next start writes it again.
fn read_copy(data_dir: &Path) -> Option<String> {
    COPY.load::<Copy>(data_dir).ok().flatten().map(|copy| copy.text)
}

pub(super) fn copy_if_damaged(data_dir: &Path) -> Option<String> {
    let copy = read_copy(data_dir)?;
    let is_damaged = match fs::read(data_dir.join(FILE)) {
        Ok(bytes) => is_damaged_form_of(&bytes, &copy),
        Err(error) => error.kind() != ErrorKind::PermissionDenied,
    };
    is_damaged.then_some(copy)
}

/// Says what is wrong with the file, if it is damaged.
pub fn find_damaged_secret(data_dir: &Path) -> Option<String> {
    copy_if_damaged(data_dir).map(|_| format!("{FILE} is not what the node has stored"))
}

/// Secrets are random, so a new one has little in common with an old one. A line that is nearly an old one is that line, damaged.
/// So is one that no editor writes.
fn is_damaged_form_of(bytes: &[u8], copy: &str) -> bool {
    let is_known = |line: &[u8]| copy.lines().any(|known| known.as_bytes() == line.trim_ascii());
    let resembles = |line: &[u8], known: &str| {
        let same = line.iter().zip(known.bytes()).filter(|(found, stored)| *found == stored).count();
        same > line.len().min(known.len()) / 2
    };
    let is_utf16 = bytes.starts_with(&[0xff, 0xfe]);
    let is_binary = |line: &[u8]| !is_utf16 && (line.contains(&0) || str::from_utf8(line).is_err());
    let mut new_lines = bytes.split(|byte| *byte == b'\n').filter(|line| !is_known(line));
    bytes.is_empty()
        || new_lines.any(|line| is_binary(line) || copy.lines().any(|known| resembles(line, known)))
}

/// Durable when this returns. Writes only what has changed, so that a node also starts on a full disk.
pub(super) fn write(data_dir: &Path, secrets: &ClusterSecrets) -> Result<(), StorageError> {
    if let Some(damage) = find_damaged_secret(data_dir) {
        log::warn!("{damage}, and is written again. To change the secret, use --cluster-secret-file");
    }
    let text = secrets.to_text();
    let stored = fs::read_to_string(data_dir.join(FILE)).ok();
    if stored.is_none_or(|stored| ClusterSecrets::parse(&stored).as_ref() != Ok(secrets)) {
        write_atomic(data_dir, FILE, text.as_bytes())?;
    }
    if read_copy(data_dir).as_ref() != Some(&text) {
        forget(data_dir);
        if let Err(error) = COPY.save(data_dir, &Copy { text }) {
            log::warn!("{error}: damage of {FILE} may go unnoticed");
        }
    }
    Ok(())
}

pub(super) fn forget(data_dir: &Path) {
    // Usually there is none.
    let _ = fs::remove_file(data_dir.join(COPY.name));
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=\n";
    const NEW: &str = "9f1c07be5a3d48e2b6c0d7a41e58f923\n";

    #[test]
    fn damage_is_told_from_an_edit() {
        let copy = format!("{OLD}{NEW}");
        for bit in 0..copy.len() * 8 {
            let mut flipped = copy.clone().into_bytes();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damaged_form_of(&flipped, &copy), "bit {bit}");
        }
        for damaged in
            [&b""[..], &[0; 45], &[0xff; 45], b"\0\0\0\0x\n", &OLD.as_bytes()[..40], &OLD.as_bytes()[..3]]
        {
            assert!(is_damaged_form_of(damaged, OLD), "{damaged:?}");
        }
        for edited in [OLD.into(), NEW.into(), copy, OLD.replace('\n', "\r\n"), format!("# ours\n\n{OLD}")] {
            assert!(!is_damaged_form_of(edited.as_bytes(), OLD), "{edited}");
        }
    }
}
