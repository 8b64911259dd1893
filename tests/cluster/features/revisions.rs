//! A revision means one state: no restore or recovery uses one again.

use std::path::Path;
use std::process::Command;

use crate::core::backup::{restore_args, save};
use crate::faults::recover::recover;
use crate::support::commands::{fails, succeeds};
use crate::support::{vaultdb, Cluster, Plan, Request};

fn empty() -> Cluster {
    Cluster::prepare(&Plan::nodes(1))
}

fn restore(cluster: &Cluster, file: &Path) -> Command {
    let mut command = vaultdb();
    command.args(restore_args(cluster, 0, file));
    command
}

fn started(mut cluster: Cluster) -> Cluster {
    cluster.start_node(0, None);
    cluster.leader();
    cluster
}

fn restored(file: &Path) -> Cluster {
    let cluster = empty();
    succeeds(&mut restore(&cluster, file));
    started(cluster)
}

/// Checks that the cluster begins after `used` and refuses to resume from it. Returns the last revision of some writes.
fn continues_after(cluster: &Cluster, used: u64) -> u64 {
    // A linearizable read: the jump of a recovery is a log entry, which a new leader may not have applied yet.
    let (start, _) = cluster.list(0, "linearizable");
    assert!(used < start && start < 1 << 53, "{start} follows {used}");
    assert_eq!(
        cluster.ask(0, &Request::get(format!("/v1/watch?since={used}&until={start}"))).code(),
        "compacted"
    );
    (0..20).map(|n| cluster.must_put(0, "a", &n.to_string())).max().unwrap()
}

#[test]
fn restores_and_recoveries_in_quick_succession_repeat_no_revision() {
    let old = Cluster::start(1);
    let (first, second) = (old.dir().join("first"), old.dir().join("second"));
    old.must_put(0, "kept", "v");
    save(&old, 0, &first);
    let mut used = old.must_put(0, "a", "lost");
    for (file, saves) in
        [(&first, false), (&first, true), (&second, false), (&second, false), (&first, false)]
    {
        let cluster = restored(file);
        if saves {
            save(&cluster, 0, &second);
        }
        used = continues_after(&cluster, used);
        assert_eq!(cluster.must_get(0, "kept").as_deref(), Some("v"));
    }
    // Nothing of this survivor tells of the restored clusters.
    let mut survivor = old;
    for _ in 0..2 {
        survivor.kill9(0);
        succeeds(&mut recover(&survivor, 0, &["--yes"]));
        survivor = started(survivor);
        used = continues_after(&survivor, used);
    }
    continues_after(&restored(&first), used);
}

#[test]
fn a_clock_behind_the_data_is_refused_unless_the_jump_is_given() {
    let env = vec![("VAULT_FAILPOINT", "clock-ahead:3600000".to_owned())];
    let mut old = Cluster::start_plan(&Plan { env, ..Plan::nodes(1) });
    let (revision, file) = (old.must_put(0, "a", "v"), old.dir().join("backup"));
    save(&old, 0, &file);
    old.terminate(0);
    let cluster = empty();
    for mut command in [restore(&cluster, &file), recover(&old, 0, &["--yes"])] {
        fails(&mut command, 1, &["behind", "--bump-revision"]);
        fails(command.args(["--bump-revision", &(1_u64 << 53).to_string()]), 1, &["too high"]);
    }
    old = started(old);
    assert_eq!(old.must_put(0, "a", "v"), revision + 1, "nothing was changed");
    succeeds(restore(&cluster, &file).args(["--bump-revision", "100"]));
    assert_eq!(started(cluster).must_put(0, "a", "v"), revision + 101);
}
