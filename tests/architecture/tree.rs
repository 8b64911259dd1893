//! The files of the project, without those that builds and nodes create. An unpacked archive has no git to list them.

use std::fs;
use std::path::{Path, PathBuf};

const GENERATED: [&str; 3] = [".git", "target", "corpus"];
const GENERATED_AT_THE_TOP: [&str; 2] = ["data", "dist"];

pub fn files(root: &Path) -> Vec<PathBuf> {
    let is_generated = |path: &Path| {
        GENERATED.iter().any(|name| path.ends_with(name))
            || GENERATED_AT_THE_TOP.iter().any(|name| path == root.join(name))
            || path.join("pyvenv.cfg").exists()
    };
    let (mut files, mut folders) = (Vec::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            if !entry.file_type().unwrap().is_dir() {
                files.push(entry.path());
            } else if !is_generated(&entry.path()) {
                folders.push(entry.path());
            }
        }
    }
    files
}
