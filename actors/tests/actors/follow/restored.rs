//! A source that has compacted past the position: after an outage, or because it was restored with a revision bump.

use vaultdb_kit::fake_node::FakeSource;
use vaultdb_kv::follow::Phase;
use vaultdb_kv::{Health, LeaseId, Revision};

use super::standby::{numbered, Standby};

type Change = fn(&FakeSource);

/// Has the keys "a" and "b" from revisions 2 and 3, and what `latest` has written.
async fn standby_with(latest: Change) -> Standby {
    let standby = Standby::following().await;
    latest(&standby.source);
    standby.until_equal().await;
    standby
}

fn create(source: &FakeSource) {
    source.put("new", "1");
}

fn overwrite(source: &FakeSource) {
    source.put("a", "2");
}

fn lock(source: &FakeSource) {
    source.write([("lock".into(), Some("1".into()))], LeaseId::new(1));
}

/// Also stands for writes whose keys are gone again.
fn skip(source: &FakeSource, revisions: Revision) {
    (0..revisions).for_each(|_| _ = source.write([], None));
}

/// To revision 3, as `etcdutl snapshot restore --bump-revision --mark-compacted` does.
fn restore(source: &FakeSource, bump: Revision) {
    source.restore(3);
    skip(source, bump);
    source.compact();
}

#[actix_rt::test]
async fn a_source_that_was_restored_with_a_bump_halts_following_and_changes_no_key() {
    let doubt = "may have been restored";
    let cases: [(Change, Change, &str); 6] = [
        (create, |source| restore(source, 2), "revisions 5 to 5 have left no trace"),
        (overwrite, |source| restore(source, 100), "key \"a\" of revision 2 differs"),
        // Clients are back before the standby is.
        (
            create,
            |source| {
                restore(source, 100);
                source.write(numbered(0..1_500, Some("v")), None);
            },
            "such as the key \"new\"",
        ),
        (
            overwrite,
            |source| {
                restore(source, 100);
                overwrite(source);
            },
            "key \"a\" of revision 104 differs",
        ),
        // The source has even compacted again.
        (
            create,
            |source| {
                restore(source, 1_000_000);
                source.put("later", "1");
                source.compact();
            },
            doubt,
        ),
        (lock, |source| restore(source, 1_000_000), doubt),
    ];
    for (latest, change, text) in cases {
        let standby = standby_with(latest).await;
        let keys = standby.keys();
        standby.while_cut_off(change).await;
        standby.until_problem(Phase::Halted, text).await;
        standby.node.until_health("follow", Health::Degraded).await;
        standby.start().await.unwrap();
        standby.until_problem(Phase::Halted, "follow promote --force").await;
        assert_eq!((standby.status().revision, standby.keys()), (4, keys), "{text}");
    }
}

#[actix_rt::test]
async fn a_new_copy_needs_no_operator_if_the_source_shows_its_history_or_nothing_is_lost() {
    let cases: [(Change, Change); 6] = [
        // The newest key is still there.
        (create, |source| {
            source.delete("a");
            skip(source, 1_000_000);
        }),
        (|_| (), |source| restore(source, 1_000_000)),
        // A write before the compaction has left its key, or its event.
        (create, |source| {
            source.delete("new");
            source.put("later", "1");
            skip(source, 1_000);
        }),
        (create, |source| {
            skip(source, 1_000);
            source.delete("new");
        }),
        // Only values and keys are replaced that were meant to be.
        (overwrite, |source| {
            overwrite(source);
            skip(source, 1_000);
        }),
        (lock, |source| {
            source.delete("lock");
            skip(source, 1_000);
        }),
    ];
    for (latest, change) in cases {
        let standby = standby_with(latest).await;
        let outage = |source: &FakeSource| {
            change(source);
            source.compact();
        };
        standby.while_cut_off(outage).await;
        standby.until_equal().await;
        assert_eq!(standby.node.fake.store.follow().copied_at, standby.source.revision());
    }
}
