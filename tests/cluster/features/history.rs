//! Automatic compaction, the commands for transactions and history, and their documentation.

use std::time::Duration;

use serde_json::Value;

use crate::support::commands::{client, fails, input, succeeds};
use crate::support::page::{can_walk, page, walk};
use crate::support::{eventually, Cluster, Plan, Request};

const COMPACTION_LIMIT: Duration = Duration::from_secs(60);

/// Waits until the history of each node begins at `least` or later, and returns where.
fn wait_compacted(cluster: &Cluster, least: u64) -> Vec<u64> {
    eventually("all nodes have compacted", COMPACTION_LIMIT, || {
        let oldest =
            cluster.running().into_iter().map(|node| cluster.status(node).number("/store/oldest_revision"));
        let oldest: Vec<_> = oldest.collect();
        oldest.iter().all(|revision| *revision >= least).then(|| oldest.clone()).ok_or(format!("{oldest:?}"))
    })
}

#[test]
fn all_nodes_compact_by_age_and_by_size() {
    let env = vec![
        ("VAULTDB_HISTORY_RETENTION", "1s".into()),
        ("VAULTDB_HISTORY_REVISIONS_MIN", "10".into()),
        ("VAULTDB_HISTORY_BYTES_MAX", "1MiB".into()),
    ];
    let cluster = Cluster::start_plan(&Plan { env, ..Plan::nodes(3) });
    cluster.must_put(0, "untouched", "kept");
    let oldest = (1..=30).map(|n| cluster.must_put(0, "a", &n.to_string())).max().unwrap() - 10;
    assert_eq!(wait_compacted(&cluster, oldest), [oldest; 3]);
    for node in cluster.running() {
        assert_eq!(cluster.get(node, "a", &format!("revision={oldest}")).text(), "20");
        assert_eq!(cluster.get(node, "a", &format!("revision={}", oldest - 1)).code(), "compacted");
        let metrics = cluster.ask(node, &Request::get("/metrics")).text();
        assert!(metrics.contains(&format!("\nvaultdb_store_oldest_revision {oldest}\n")));
    }
    // Two of these fit into the readable half.
    let last = (0..5).map(|_| cluster.must_put(0, "a", &"x".repeat(200_000))).max().unwrap();
    wait_compacted(&cluster, last - 1);
    for node in cluster.running() {
        assert_eq!(cluster.get(node, "untouched", &format!("revision={last}")).text(), "kept");
    }
}

#[test]
fn a_large_undo_says_what_it_did_and_can_be_finished() {
    let cluster = Cluster::start(1);
    let command = |line: &str| client(&cluster, &line.split(' ').collect::<Vec<_>>());
    let run = |line: &str| String::from_utf8(succeeds(&mut command(line))).unwrap();
    let rows: String = (0..1_100).map(|n| format!("app/{n:04},{n}\n")).collect();
    succeeds(command("import -").stdin(input(rows)));
    let good = cluster.must_put(0, "app/%FF", "binary key");
    assert_eq!(run("del --prefix app/"), format!("deleted 1101 keys at revision {}\n", good + 1));
    let preview = run(&format!("undo --prefix app/ --to {good} --dry-run --output json"));
    assert_eq!(serde_json::from_str::<Value>(&preview).unwrap()["changes"].as_array().unwrap().len(), 1_101);
    assert_eq!(run("ls"), "");

    cluster.must_put(0, "app/0300", "theirs");
    let undo = format!("undo --prefix=app/ --from {} --to {good}", good + 1);
    let stopped = command(&undo).output().unwrap();
    let printed = String::from_utf8([stopped.stdout, stopped.stderr].concat()).unwrap();
    for part in ["part 2: restored 128", "incomplete: 256 keys", "part 3: not applied", "app/0300", &undo] {
        assert!(printed.contains(part) && stopped.status.code() == Some(1), "{part}: {printed}");
    }
    assert_eq!((run("ls").lines().count(), run("get app/0300")), (257, "theirs".into()));

    let finished = run(&format!("undo --prefix app/ --to {good}"));
    assert!(run(&format!("diff --from {good}")).starts_with("0 keys"));
    run(finished.split_once("to revert: vaultdb ").unwrap().1.trim());
    assert_eq!((run("ls").lines().count(), run("get app/0300")), (257, "theirs".into()));
    fails(&mut command("undo --to 10m"), 2, &["--prefix"]);
    fails(command("txn").stdin(input(r#"{"iff":[]}"#)), 1, &["iff"]);
}

#[test]
fn the_history_of_a_key_has_times_and_says_where_it_ends() {
    let cluster = Cluster::start(1);
    let command = |line: &str| client(&cluster, &line.split(' ').collect::<Vec<_>>());
    let json = |line: &str| serde_json::from_slice::<Value>(&succeeds(&mut command(line))).unwrap();
    let began_ms = vaultdb_kv::unix_ms();
    // They do not fit into one page.
    for letter in ["a", "b", "c", "d"] {
        cluster.must_put(0, "k", &("x".repeat(1_500_000) + letter));
    }
    cluster.delete(0, "k", "");
    let all = json("history k --output json");
    let versions = all["versions"].as_array().unwrap();
    assert!(versions.iter().map(|version| version["revision"].as_u64().unwrap()).eq((2..=6).rev()));
    let times = began_ms..=vaultdb_kv::unix_ms();
    assert!(versions.iter().all(|version| times.contains(&version["time_ms"].as_u64().unwrap())));
    assert!(versions[0]["state"].is_null() && all["more"] == false);

    let output = command("history k --before 5 --limit 1 --lines").output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let end = format!(
        "  set\n    - …{0}b\n    + …{0}c\nvaultdb: for older versions, add --before 4\n",
        "x".repeat(40)
    );
    assert!(printed.starts_with("4  2") && printed.ends_with(&end), "{printed}");
    fails(&mut command("compact now"), 2, &["give the number of a revision"]);
    fails(&mut command("compact 0"), 1, &["from 1 on"]);
    succeeds(&mut command("compact 5"));
    fails(&mut command("history k"), 0, &["older versions are discarded: the history begins at revision 5"]);
    fails(&mut command("history never"), 3, &["key not found: never"]);
}

#[test]
fn a_transaction_may_be_saved_as_on_windows() {
    let cluster = Cluster::start(1);
    let text = "\u{feff}{\"then\":[{\"set\":{\"key\":\"é\",\"value\":\"1\"}}]}\r\n";
    for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        succeeds(client(&cluster, &["txn"]).stdin(input(bytes)));
        assert_eq!(cluster.delete(0, "%C3%A9", "").json()["deleted"], true);
    }
}

#[tokio::test]
async fn the_rust_client_builds_transactions() {
    use vaultdb_client::{Compare, Entry, Keys, OpResult, Operation, Options, Relation, Txn};

    let cluster = Cluster::start(1);
    let db =
        vaultdb_client::Cluster::new([format!("localhost:{}", cluster.port(0))], Options::default()).unwrap();
    let (created, key) = (db.put(b"\xff", "1").await.unwrap(), || Keys::one(b"\xff"));
    let txn = Txn {
        when: vec![
            Compare::revision(key(), created + 1).is(Relation::Less),
            Compare::created(key(), created),
            Compare::version(key(), 0).is(Relation::Greater),
            Compare::value(key(), b"\xfe").is(Relation::NotEqual),
            Compare::exists(Keys::prefix("none/"), false),
        ],
        then: vec![Operation::set(b"\xff", b"\xfe"), Operation::get(key())],
        otherwise: vec![Operation::delete(Keys::prefix(b"\xff"))],
    };
    let results = db.txn(&txn).await.unwrap().results;
    let found = db.get(b"\xff").await.unwrap().unwrap();
    assert_eq!((&found.value[..], found.created, found.version), (&b"\xfe"[..], created, 2));
    let items = vec![Entry { key: vec![0xff].into(), found }];
    assert_eq!(results, [OpResult::Set {}, OpResult::Get { items, count: 1 }]);
    assert_eq!(db.txn(&txn).await.unwrap().results, [OpResult::Delete { deleted: 1 }]);
}

#[test]
fn documented_examples_print_what_they_show() {
    if can_walk() {
        for path in ["docs/develop/transactions.md", "docs/develop/history.md"] {
            walk(&mut Cluster::start(1), &page(path));
        }
    }
}
