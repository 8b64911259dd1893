//! `vaultdb du` against real nodes.

use crate::support::commands::{client, succeeds};
use crate::support::{Cluster, Plan};

#[test]
fn du_shows_the_largest_parts_on_disk_and_in_memory() {
    for flags in [&[][..], &["-inmem"]] {
        let mut cluster = Cluster::prepare(&Plan::nodes(1));
        cluster.nodes[0].flags.extend(flags.iter().map(|flag| flag.to_string()));
        cluster.start_node(0, None);
        cluster.wait_formed();
        for (key, value) in [("app/a/1", "12345"), ("app/b", "1"), ("app/b", "2"), ("other", "")] {
            cluster.must_put(0, key, value);
        }
        let rows = |args: &[&str]| {
            let text = String::from_utf8(succeeds(client(&cluster, &["du", "app/"]).args(args))).unwrap();
            let rows = text.lines().skip(1).take_while(|line| !line.is_empty());
            rows.map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect::<Vec<_>>()
        };
        assert_eq!(rows(&[]), ["12 B 1 1 app/a/", "6 B 1 2 app/b", "18 B 2 3 (total)"]);
        let busiest = rows(&["--sort", "writes", "--limit", "1"]);
        assert_eq!(busiest, ["6 B 1 2 app/b", "12 B 1 1 (others)", "18 B 2 3 (total)"]);
    }
}
