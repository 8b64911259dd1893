//! Relative links in Markdown files, and the pages that code and configuration name, lead to a file and a heading. The source
//! files that Markdown files and the roots of crates name exist, and so do the decisions that any file cites.

use std::fs;
use std::path::Path;

use crate::tree::files;

/// The parts of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2)
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
    kept.to_lowercase().replace(' ', "-")
}

fn links(page: &str) -> Vec<String> {
    let targets =
        prose(page).flat_map(|part| part.split("](").skip(1)).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).filter(|target| !target.contains(':')).collect()
}

/// The pages under `docs/` that a text names. A heading follows as an anchor or, in messages, in escaped quotes.
fn mentions(text: &str) -> Vec<String> {
    let mention = |(at, _)| {
        let rest: &str = &text[at..];
        let end = rest.find(|c: char| !c.is_alphanumeric() && !"/-_.#".contains(c)).unwrap_or(rest.len());
        let path = rest[..end].trim_end_matches('.');
        let quoted = rest[end..].strip_prefix(", \\").map(|rest| rest.trim_start_matches([' ', '\n', '\\']));
        let heading = quoted.and_then(|rest| rest.strip_prefix('"')?.split_once('"'));
        let suffix = heading.map(|(heading, _)| format!("#{}", anchor(heading))).unwrap_or_default();
        path.contains(".md").then(|| format!("{path}{suffix}"))
    };
    text.match_indices("docs/").filter_map(mention).collect()
}

/// The source files that a page names in backticks. A path may leave out its first folders.
fn source_paths(page: &str) -> Vec<String> {
    let quoted = prose(page).flat_map(|part| part.split('`').skip(1).step_by(2));
    let is_path = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || "/-_.".contains(c));
    let is_source = |text: &&str| {
        [".rs", ".py", ".sh", ".js"].iter().any(|suffix| text.ends_with(suffix) && text != suffix)
    };
    quoted.filter(is_path).filter(is_source).map(str::to_owned).collect()
}

/// The numbers of the decisions that a text cites. A line or a comment may break before the number.
fn decisions(text: &str) -> Vec<u32> {
    let number = |rest: &str| -> Option<u32> {
        let rest = rest.strip_prefix([' ', '\n'])?.trim_start_matches([' ', '/', '!', '#']);
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    text.split("ADR").skip(1).filter_map(number).collect()
}

/// Whether a link in the file `from` resolves.
fn resolves(from: &Path, target: &str) -> bool {
    let (path, wanted) = target.split_once('#').unwrap_or((target, ""));
    let file = if path.is_empty() { from.to_owned() } else { from.with_file_name(path) };
    if wanted.is_empty() {
        return file.exists();
    }
    let page = fs::read_to_string(file).unwrap_or_default();
    let mut headings = prose(&page).flat_map(str::lines).filter(|line| line.starts_with('#'));
    headings.any(|line| anchor(line.trim_start_matches('#')) == wanted)
}

#[test]
fn all_links_resolve() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut broken = Vec::new();
    for file in files(root) {
        // The frozen chart values of a release name the pages of that release.
        if file.ends_with("chart-values.yaml") {
            continue;
        }
        let Ok(text) = fs::read_to_string(&file) else { continue };
        let mut targets = mentions(&text);
        targets.retain(|target| !resolves(&root.join("README.md"), target));
        if file.extension().is_some_and(|extension| extension == "md") {
            targets.extend(links(&text).into_iter().filter(|target| !resolves(&file, target)));
        }
        broken.extend(targets.iter().map(|target| format!("{}: {target}", file.display())));
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The changelog describes earlier trees, and `docs/upstream` those of other projects.
#[test]
fn paths_in_backticks_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let all = files(root);
    let mut missing = Vec::new();
    let names_files =
        |file: &Path| file.ends_with("lib.rs") || file.extension().is_some_and(|extension| extension == "md");
    for file in all.iter().filter(|file| names_files(file)) {
        if file.ends_with("CHANGELOG.md") || file.starts_with(root.join("docs/upstream")) {
            continue;
        }
        let mut paths = source_paths(&fs::read_to_string(file).unwrap());
        paths.retain(|path| !all.iter().any(|file| file.ends_with(path.trim_start_matches("../"))));
        missing.extend(paths.iter().map(|path| format!("{}: {path}", file.display())));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_index_lists_every_page() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let index = docs.join("README.md");
    let listed = links(&fs::read_to_string(&index).unwrap());
    let mut missing = files(&docs);
    missing.retain(|file| file.extension().is_some_and(|extension| extension == "md"));
    missing.retain(|page| *page != index && !page.starts_with(docs.join("upstream")));
    missing.retain(|page| !listed.iter().any(|target| docs.join(target) == *page));
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn every_cited_decision_has_one_heading() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut recorded = Vec::new();
    for file in files(&root.join("docs/design")) {
        let page = fs::read_to_string(file).unwrap();
        recorded.extend(page.lines().filter(|line| line.starts_with("## ADR ")).flat_map(decisions));
    }
    let mut wrong = Vec::new();
    for file in files(root) {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        for cited in decisions(&text) {
            let headings = recorded.iter().filter(|&&number| number == cited).count();
            if headings != 1 {
                wrong.push(format!("{}: ADR {cited} has {headings} headings", file.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn checker_finds_links_and_rejects_broken_ones() {
    assert_eq!(links("[a](a.md#b) [c](https://c.org)\n```\n[d](d)\n```\n![e](e.png)"), ["a.md#b", "e.png"]);
    let found = mentions(r#"See docs/reference/http.md. Or docs/reference/errors.md, \"Exit codes\""#);
    assert_eq!(found, ["docs/reference/http.md", "docs/reference/errors.md#exit-codes"]);
    assert_eq!(source_paths("`a/b.rs` and c.rs, `make d.sh`, `wal/`"), ["a/b.rs"]);
    assert_eq!(decisions("## ADR 5: Log (ADR\n/// 12), ADR N, ADRs"), [5, 12]);
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md");
    assert!(resolves(&readme, "#license") && resolves(&readme, "LICENSE"));
    assert!(!resolves(&readme, "#missing") && !resolves(&readme, "missing.md"));
}
