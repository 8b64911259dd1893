//! The examples in the reference pages work as documented.

use crate::support::page::{can_walk, page, walk};
use crate::support::Cluster;

#[test]
fn watch_examples_print_what_they_show() {
    if can_walk() {
        walk(&mut Cluster::start(1), &page("docs/watch.md"));
    }
}

#[test]
fn reference_examples_print_what_they_show() {
    if !can_walk() {
        return;
    }
    let mut cluster = Cluster::start(3);
    for name in ["http", "errors", "metrics", "monitoring", "coming-from", "internals/benchmarks"] {
        walk(&mut cluster, &page(&format!("docs/{name}.md")));
    }
}
