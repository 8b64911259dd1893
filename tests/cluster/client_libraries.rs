//! The example of the Rust client and the tests of the Python client, against real nodes.

use std::process::Command;

use futures::future::try_join_all;

use crate::support::commands::variables;
use crate::support::{Cluster, Plan};

#[path = "../../client/examples/counter.rs"]
#[expect(dead_code, reason = "the example's main")]
mod counter;

#[tokio::test]
async fn the_example_in_the_readme_counts_each_visit_once() {
    assert!(include_str!("../../client/README.md").contains(include_str!("../../client/examples/counter.rs")));
    let cluster = Cluster::start(1);
    let visit = |_| counter::count_visit(vec![format!("localhost:{}", cluster.port(0))]);
    let mut counts = try_join_all((0..5).map(visit)).await.unwrap();
    counts.sort_unstable();
    assert_eq!(counts, [1, 2, 3, 4, 5]);
}

#[test]
fn python_client_passes_its_tests() {
    for secure in [false, true] {
        let cluster = Cluster::start_plan(&Plan { secure, ..Plan::nodes(1) });
        let output = Command::new("python3")
            .args(["-B", "-m", "unittest", "test_vaultdb"])
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python"))
            .env_remove("VAULTDB_TLS_CA")
            .env_remove("VAULTDB_TOKEN")
            .envs(variables(&cluster))
            .output()
            .expect("python3 is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
