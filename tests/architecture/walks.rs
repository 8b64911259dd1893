//! The functions that ARCHITECTURE.md names exist in the files that it names, so that a reader can follow its walks in an editor.
//!
//! The page names a function as "`Type::method` in `folder/file.rs`", or as "`function` in `folder/file.rs`".

use std::fs;
use std::path::Path;

use syn::{ImplItem, Item, Type};

/// In these sections, every step must name a function, and every function must come with its file.
const WALKS: [&str; 2] = ["A write, step by step", "A linearizable read, step by step"];

/// The lower-case words that the walks put in backticks although they are not functions.
const THREAD_NAMES: [&str; 1] = ["raft"];

/// A function that the page names.
#[derive(Debug, PartialEq, Eq)]
struct Mention {
    function: String,
    /// The path from the root of the project, or `None` if no file follows the name.
    file: Option<String>,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn page() -> String {
    fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap()
}

/// Returns the text between a heading of the second level and the next one.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let mut sections = page.split("\n## ");
    sections
        .find_map(|section| section.strip_prefix(heading))
        .unwrap_or_else(|| panic!("no section {heading:?}"))
}

/// Returns the items of the numbered lists in a section, each with its indented lines.
fn steps(section: &str) -> Vec<String> {
    let mut steps = Vec::new();
    let mut lines = section.lines().peekable();
    while let Some(line) = lines.next() {
        let begins_step = line.split_once(". ").is_some_and(|(number, _)| number.parse::<u32>().is_ok());
        if !begins_step {
            continue;
        }
        let mut step = line.to_owned();
        while let Some(indented) = lines.next_if(|line| line.starts_with(' ')) {
            step.push_str(indented);
        }
        steps.push(step);
    }
    steps
}

fn is_function_name(quoted: &str) -> bool {
    let name = quoted.rsplit_once("::").map_or(quoted, |(_, method)| method);
    !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
}

fn mentions(text: &str) -> Vec<Mention> {
    // The pieces at odd positions are those in backticks. A fence of three backticks does not change that.
    let pieces: Vec<&str> = text.split('`').collect();
    let mut found = Vec::new();
    for position in (1..pieces.len()).step_by(2) {
        let function = pieces[position];
        if !is_function_name(function) || THREAD_NAMES.contains(&function) {
            continue;
        }
        let file = match pieces[position + 1..] {
            [between, file, ..] if between.trim() == "in" && file.ends_with(".rs") => Some(file.to_owned()),
            _ => None,
        };
        found.push(Mention { function: function.to_owned(), file });
    }
    found
}

/// Returns the functions of a file, and its methods as `Type::method`. Those of its unit tests are left out.
fn functions(source: &str) -> Vec<String> {
    let mut found = Vec::new();
    for item in syn::parse_file(source).unwrap().items {
        match item {
            Item::Fn(function) => found.push(function.sig.ident.to_string()),
            Item::Impl(block) => {
                let Type::Path(owner) = *block.self_ty else { continue };
                let owner = &owner.path.segments.last().unwrap().ident;
                for item in block.items {
                    if let ImplItem::Fn(method) = item {
                        found.push(format!("{owner}::{}", method.sig.ident));
                    }
                }
            }
            _ => {}
        }
    }
    found
}

fn is_defined(function: &str, file: &str) -> bool {
    let Ok(source) = fs::read_to_string(root().join(file)) else { return false };
    functions(&source).iter().any(|defined| defined == function)
}

#[test]
fn named_functions_exist_in_their_files() {
    let mut missing = Vec::new();
    for Mention { function, file } in mentions(&page()) {
        let Some(file) = file else { continue };
        if !is_defined(&function, &file) {
            missing.push(format!("{function} in {file}"));
        }
    }
    assert!(missing.is_empty(), "ARCHITECTURE.md names functions that do not exist: {missing:#?}");
}

/// Without this, a function could escape the check above by losing its file.
#[test]
fn every_step_of_a_walk_names_functions_with_their_files() {
    let page = page();
    for heading in WALKS {
        let walk = section(&page, heading);
        let steps = steps(walk);
        assert!(!steps.is_empty(), "{heading:?} has no steps");
        for step in steps {
            assert!(!mentions(&step).is_empty(), "this step names no function: {step}");
        }
        for Mention { function, file } in mentions(walk) {
            assert!(file.is_some(), "{heading:?} must say \"`{function}` in `FILE`\"");
        }
    }
}

#[test]
fn checker_finds_functions_and_rejects_missing_ones() {
    let mention = |function: &str, file: Option<&str>| Mention {
        function: function.to_owned(),
        file: file.map(str::to_owned),
    };
    let found = mentions("`A::b` in\n   `c/d.rs` sends `Submit` to `raft`, and `e` reads `f.rs`.");
    assert_eq!(found, [mention("A::b", Some("c/d.rs")), mention("e", None)]);
    assert_eq!(
        steps("Text.\n\n9. One\n   more.\n10. Two\n\n- Other\n  text."),
        ["9. One   more.", "10. Two"]
    );
    let source = "fn a() {} impl<T> B for C<T> { fn d() {} } mod tests { fn e() {} }";
    assert_eq!(functions(source), ["a", "C::d"]);
    assert!(is_defined("is_defined", file!()));
    assert!(!is_defined("Mention::is_defined", file!()));
    assert!(!is_defined("is_defined", "tests/architecture/main.rs"));
    assert!(!is_defined("is_defined", "tests/architecture/missing.rs"));
}
