//! A file of code has at most 600 lines, not counting its unit tests.

use std::fs;
use std::path::{Path, PathBuf};

use crate::tree::files;

const LINES_MAX: usize = 600;
const CODE: [&str; 7] = ["rs", "py", "sh", "js", "css", "html", "proto"];
const UNIT_TESTS: &str = "#[cfg(test)]\nmod tests {";

fn long_files(root: &Path) -> Vec<PathBuf> {
    let is_code =
        |path: &PathBuf| path.extension().is_some_and(|suffix| CODE.iter().any(|code| suffix == *code));
    let is_long = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap();
        text.split(UNIT_TESTS).next().unwrap().lines().count() > LINES_MAX
    };
    files(root).into_iter().filter(is_code).filter(is_long).collect()
}

#[test]
fn no_file_is_too_long() {
    let long = long_files(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(long.is_empty(), "split them by subject: {long:?}");
}

#[test]
fn a_long_file_is_found() {
    let root = tempfile::tempdir().unwrap();
    for (name, end) in [
        ("a/fits.rs", UNIT_TESTS),
        ("a/data/long.py", "line"),
        ("a/data.json", "line"),
        ("data/stored.js", "line"),
        ("a/target/built.rs", "line"),
    ] {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "line\n".repeat(LINES_MAX) + end).unwrap();
    }
    assert_eq!(long_files(root.path()), [root.path().join("a/data/long.py")]);
}
