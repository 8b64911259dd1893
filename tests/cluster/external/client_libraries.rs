//! The Rust client with its example, and the tests of the Python client, against real nodes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures::future::try_join_all;
use vaultdb_client::{Compare, Condition, Expiry, Keys, Operation, Options, Txn, WatchOptions};

use crate::support::commands::variables;
use crate::support::{can_run, skip, Cluster, Plan};

#[path = "../../../client/examples/counter.rs"]
#[expect(dead_code, reason = "the example's main")]
mod counter;

#[tokio::test]
async fn the_example_in_the_readme_counts_each_visit_once() {
    assert!(include_str!("../../../client/README.md")
        .contains(include_str!("../../../client/examples/counter.rs")));
    let cluster = Cluster::start(1);
    let visit = |_| counter::count_visit(vec![format!("localhost:{}", cluster.port(0))]);
    let mut counts = try_join_all((0..5).map(visit)).await.unwrap();
    counts.sort_unstable();
    assert_eq!(counts, [1, 2, 3, 4, 5]);
}

/// These modules need only the standard library.
const PYTHON_TESTS: [&str; 9] = [
    "test_vaultdb",
    "test_watch",
    "test_leases",
    "test_long_running",
    "test_history",
    "test_connections",
    "test_async",
    "test_processes",
    "test_tls",
];

fn run_python_tests(python: &Path, more_modules: &[&str]) {
    for secure in [false, true] {
        let cluster = Cluster::start_plan(&Plan { secure, ..Plan::nodes(1) });
        let output = Command::new(python)
            .args(["-B", "-m", "unittest"])
            .args(PYTHON_TESTS)
            .args(more_modules)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python"))
            .env_remove("VAULTDB_TLS_CA")
            .env_remove("VAULTDB_TOKEN")
            .envs(variables(&cluster))
            .output()
            .expect("Python is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// `release` is an argument of `scripts/python-release.sh`, which also installs gevent and gunicorn.
fn run_python_tests_on(release: &str) {
    if !can_run(&["openssl"]) {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/python-release.sh");
    let installed = Command::new(script).arg(release).output().unwrap();
    let last_line = |bytes| String::from_utf8_lossy(bytes).lines().last().unwrap_or_default().to_owned();
    if !installed.status.success() {
        skip(&format!("the client on the {release} Python"), &last_line(&installed.stderr));
        return;
    }
    let python = Path::new(&last_line(&installed.stdout)).join("python3");
    run_python_tests(&python, &["test_frameworks"]);
}

#[test]
fn python_client_passes_its_tests() {
    if can_run(&["python3", "openssl"]) {
        run_python_tests(Path::new("python3"), &[]);
    }
}

#[test]
#[ignore = "make release-check: downloads from conda-forge and PyPI"]
fn python_client_passes_its_tests_on_the_oldest_python() {
    run_python_tests_on("oldest");
}

#[test]
#[ignore = "make release-check: downloads from conda-forge and PyPI"]
fn python_client_passes_its_tests_on_the_newest_python() {
    run_python_tests_on("newest");
}

#[test]
#[ignore = "make release-check: downloads from PyPI"]
fn python_client_installs_with_pip() {
    if !can_run(&["python3"]) {
        return;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tools = Command::new(root.join("scripts/python-tool.sh")).arg("hatchling==1.27.0").output().unwrap();
    assert!(tools.status.success(), "{}", String::from_utf8_lossy(&tools.stderr));
    let output = Command::new(Path::new(String::from_utf8(tools.stdout).unwrap().trim_end()).join("python"))
        .args(["-B", "-m", "unittest", "test_install"])
        .current_dir(root.join("clients/python"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn rust_client_has_leases_and_locks() {
    const TTL: Duration = Duration::from_secs(600);
    let cluster = Cluster::start(1);
    let db =
        vaultdb_client::Cluster::new([format!("localhost:{}", cluster.port(0))], Options::default()).unwrap();
    let mut watch = db.watch("", WatchOptions::default()).await.unwrap();
    let lease = db.grant_lease(TTL).await.unwrap();
    assert_eq!((lease.ttl_ms, db.keep_alive(lease.id).await), (600_000, Ok(Some(lease))));
    db.put_leased("a", "1", Expiry::Lease(lease.id), Condition::Absent).await.unwrap();
    let found = db.get("a").await.unwrap();
    assert_eq!(watch.next().await.unwrap()[0].after, found);
    assert_eq!(found.unwrap().lease, Some(lease.id));
    let when = vec![Compare::lease(Keys::one("a"), Some(lease.id)), Compare::lease(Keys::one("b"), None)];
    let then = vec![Operation::set_leased("b", "2", lease.id)];
    assert!(db.txn(&Txn { when, then, ..Txn::default() }).await.unwrap().succeeded);

    let lock = |expiry| db.lock(b"job \xff", "", expiry, Duration::ZERO);
    let first = lock(Expiry::Lease(lease.id)).await.unwrap().unwrap();
    assert_eq!(lock(Expiry::Ttl(TTL)).await, Ok(None));
    db.unlock(b"job \xff", lease.id).await.unwrap();
    assert!(lock(Expiry::Ttl(TTL)).await.unwrap().unwrap().fence > first.fence);
    for _ in 0..2 {
        db.revoke_lease(lease.id).await.unwrap();
    }
    assert_eq!((db.keep_alive(lease.id).await, db.get("b").await), (Ok(None), Ok(None)));
}
