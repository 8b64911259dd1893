//! A file of code has at most 400 lines, tests and scripts too.

use std::fs;
use std::path::Path;

const LINES_MAX: usize = 400;
const CODE: [&str; 7] = ["rs", "py", "sh", "js", "css", "html", "proto"];
/// What builds and nodes create.
const GENERATED: [&str; 3] = ["target", "dist", "data"];

fn long_files(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if entry.file_type().unwrap().is_dir() {
            if !name.starts_with('.') && !GENERATED.contains(&name.as_str()) {
                found.extend(long_files(&path));
            }
        } else if path.extension().is_some_and(|extension| CODE.iter().any(|code| extension == *code)) {
            let lines = fs::read_to_string(&path).unwrap().lines().count();
            found.extend((lines > LINES_MAX).then(|| format!("{}: {lines} lines", path.display())));
        }
    }
    found
}

#[test]
fn no_file_has_more_than_400_lines() {
    assert_eq!(
        long_files(Path::new(env!("CARGO_MANIFEST_DIR"))),
        Vec::<String>::new(),
        "split them by subject"
    );
}

#[test]
fn a_long_file_is_found() {
    let root = tempfile::tempdir().unwrap();
    for (name, lines) in
        [("a/fits.rs", 400), ("a/long.py", 401), ("a/data.json", 401), ("target/built.rs", 401)]
    {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "line\n".repeat(lines)).unwrap();
    }
    assert_eq!(long_files(root.path()), [format!("{}/a/long.py: 401 lines", root.path().display())]);
}
