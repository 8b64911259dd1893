//! Holds the code to the layout that ARCHITECTURE.md describes: which crate may use which, and how the
//! files of a crate may use each other.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::{json, Value};

mod attributes;
mod cycles;
mod file_lengths;
mod links;
mod source_graph;
mod tree;
mod walks;

/// Longest function that passes without being listed.
const FUNCTION_LINES_MAX: usize = 60;

/// The crates that each crate may use.
const CRATES: &[(&str, &[&str])] = &[
    // The binary puts the parts together.
    (
        "vaultdb",
        &[
            "vaultdb-web",
            "vaultdb-etcd",
            "vaultdb-etcd-data",
            "vaultdb-archive",
            "vaultdb-edge",
            "vaultdb-actors",
            "vaultdb-consensus",
            "vaultdb-storage",
            "vaultdb-tls",
            "vaultdb-client",
            "vaultdb-config",
            "vaultdb-bench",
            "vaultdb-kv",
        ],
    ),
    ("vaultdb-web", &["vaultdb-edge", "vaultdb-actors", "vaultdb-client", "vaultdb-kv"]),
    (
        "vaultdb-etcd",
        &["vaultdb-etcd-data", "vaultdb-edge", "vaultdb-actors", "vaultdb-client", "vaultdb-kv"],
    ),
    ("vaultdb-etcd-data", &["vaultdb-kv"]),
    ("vaultdb-archive", &["vaultdb-actors", "vaultdb-client", "vaultdb-kv"]),
    ("vaultdb-edge", &["vaultdb-actors", "vaultdb-tls", "vaultdb-config", "vaultdb-kv"]),
    (
        "vaultdb-actors",
        &["vaultdb-consensus", "vaultdb-storage", "vaultdb-tls", "vaultdb-config", "vaultdb-kv"],
    ),
    (
        "vaultdb-consensus",
        &["vaultdb-storage", "vaultdb-tls", "vaultdb-client", "vaultdb-config", "vaultdb-kv"],
    ),
    ("vaultdb-storage", &["vaultdb-kv"]),
    ("vaultdb-tls", &["vaultdb-client", "vaultdb-kv"]),
    ("vaultdb-client", &["vaultdb-kv"]),
    ("vaultdb-config", &["vaultdb-kv"]),
    ("vaultdb-kv", &[]),
    ("vaultdb-bench", &["vaultdb-kv"]),
    // Runs clusters in one process, for tests: nothing depends on it.
    (
        "vaultdb-sim",
        &[
            "vaultdb-web",
            "vaultdb-etcd",
            "vaultdb-edge",
            "vaultdb-actors",
            "vaultdb-consensus",
            "vaultdb-storage",
            "vaultdb-kv",
        ],
    ),
    // No row names it, so only tests can use it.
    ("vaultdb-kit", &["vaultdb-actors", "vaultdb-consensus", "vaultdb-storage", "vaultdb-tls", "vaultdb-kv"]),
];

/// Libraries that only some crates may use.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("openraft", &["vaultdb-consensus"]),
    ("rocksdb", &["vaultdb-storage"]),
    ("hyper", &["vaultdb-client", "vaultdb-etcd", "vaultdb-sim"]),
    ("hyper-util", &["vaultdb-client", "vaultdb-etcd", "vaultdb-sim"]),
    ("tonic", &["vaultdb-etcd"]),
    ("object_store", &["vaultdb-archive"]),
    ("reqwest", &["vaultdb-archive"]),
    ("libc", &["vaultdb-sim"]),
    ("actix", &["vaultdb-actors"]),
    ("actix-rt", &["vaultdb", "vaultdb-actors", "vaultdb-web", "vaultdb-etcd", "vaultdb-sim"]),
    // The binary runs the system in which the server and the actors live.
    ("actix-web", &["vaultdb", "vaultdb-web"]),
    ("actix-http", &["vaultdb-web"]),
];

/// Every arrow of `metadata` that is not allowed, one sentence each.
fn forbidden(metadata: &Value) -> Vec<String> {
    let crates: BTreeMap<&str, &[&str]> = CRATES.iter().copied().collect();
    let packages = metadata["packages"].as_array().expect("packages");
    let mut found = Vec::new();
    for package in packages {
        let name = package["name"].as_str().expect("a name");
        let Some(allowed) = crates.get(name) else {
            found.push(format!("{name} is not in the table"));
            continue;
        };
        // Tests may reach further; what is built into the binary may not.
        let built_in = package["dependencies"].as_array().expect("dependencies").iter();
        for dependency in built_in.filter(|dependency| dependency["kind"] != "dev") {
            let target = dependency["name"].as_str().expect("a name");
            if crates.contains_key(target) && !allowed.contains(&target) {
                found.push(format!("{name} -> {target}"));
            }
            let library = LIBRARIES.iter().find(|(library, _)| *library == target);
            if library.is_some_and(|(_, users)| !users.contains(&name)) {
                found.push(format!("{name} -> {target}"));
            }
        }
    }
    found
}

fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON")
}

/// No crate uses one that it may not.
#[test]
fn dependencies_point_one_way() {
    assert_eq!(forbidden(&metadata()), Vec::<String>::new());
}

/// Every crate of the table exists, so that a renamed one does not escape the rule.
#[test]
fn every_crate_exists() {
    let metadata = metadata();
    let names: Vec<&str> =
        metadata["packages"].as_array().unwrap().iter().map(|p| p["name"].as_str().unwrap()).collect();
    for (name, _) in CRATES {
        assert!(names.contains(name), "{name} is missing from the workspace: {names:?}");
    }
}

/// The checker sees each kind of bad arrow, and lets tests reach further.
#[test]
fn checker_rejects_bad_arrows() {
    let package = |name: &str, dependency: &str, kind: Value| {
        json!({ "packages": [
            { "name": name, "dependencies": [{ "name": dependency, "kind": kind }] },
        ] })
    };
    for (from, to) in [
        ("vaultdb-web", "vaultdb-consensus"),
        ("vaultdb-web", "vaultdb-storage"),
        ("vaultdb-kv", "vaultdb-storage"),
        ("vaultdb-storage", "vaultdb-consensus"),
        ("vaultdb-consensus", "vaultdb-actors"),
        ("vaultdb-client", "vaultdb-storage"),
        ("vaultdb-actors", "vaultdb-client"),
        ("vaultdb-bench", "vaultdb-config"),
        ("vaultdb-bench", "vaultdb-web"),
        ("vaultdb-web", "vaultdb-kit"),
        ("vaultdb-actors", "vaultdb-edge"),
        ("vaultdb-web", "openraft"),
        ("vaultdb-consensus", "actix-rt"),
        ("vaultdb-consensus", "rocksdb"),
        ("vaultdb-consensus", "reqwest"),
    ] {
        assert_eq!(forbidden(&package(from, to, Value::Null)), [format!("{from} -> {to}")]);
        assert_eq!(forbidden(&package(from, to, json!("build"))).len(), 1);
        assert_eq!(forbidden(&package(from, to, json!("dev"))), Vec::<String>::new());
    }
    assert_eq!(forbidden(&package("vaultdb-new", "serde", Value::Null)).len(), 1);
    assert_eq!(forbidden(&package("vaultdb-web", "vaultdb-actors", Value::Null)).len(), 0);
    assert_eq!(forbidden(&package("vaultdb-bench", "vaultdb-kv", Value::Null)).len(), 0);
}

/// No files or folders import each other in a circle, no file imports its own `mod.rs`, and methods are
/// where their type is defined. Lists, without failing, functions that are longer than they should be.
#[test]
fn files_of_a_crate_form_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for name in [
        "kv",
        "config",
        "client",
        "tls",
        "storage",
        "consensus",
        "actors",
        "edge",
        "web",
        "etcd",
        "bench",
        "tests/sim",
        "",
    ] {
        let src = root.join(name).join("src");
        let file = ["lib.rs", "main.rs"].map(|file| src.join(file)).into_iter().find(|file| file.exists());
        let read = source_graph::Crate::read(&file.expect("a root file"));
        for line in read.functions_longer_than(FUNCTION_LINES_MAX) {
            println!("long: {name}/src/{line}");
        }
        let found = read.violations();
        assert!(found.is_empty(), "{name}: {found:#?}");
    }
}
