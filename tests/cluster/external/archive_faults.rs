//! The continuous backup of real nodes, to an S3 server and to a directory, while nodes and the store fail. What is restored is
//! compared with what the writers were told, never with the archive itself.

mod archive;

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use age::secrecy::ExposeSecret;
use base64::prelude::{Engine, BASE64_STANDARD};
use serde_json::{json, Value};

use self::archive::{printed, rfc_3339, Archive};
use crate::faults::nemesis;
use crate::support::commands::{client, fails, succeeds};
use crate::support::dice::seed;
use crate::support::ledger::{now_ms, read_state, Writers};
use crate::support::rclone::Rclone;
use crate::support::seaweedfs::{SeaweedFs, BUCKET};
use crate::support::{eventually, skip, Cluster, Dice, Plan, Request, SmallDisk};

const ARCHIVED_LIMIT: Duration = Duration::from_secs(90);
const NEMESIS_SECONDS: u64 = 15;
const MOMENTS: usize = 50;
const RESTORERS: usize = 2;
/// S3 lists this many objects at a time.
const PAGE_OBJECTS: usize = 1_000;
/// More than two parts of an upload.
const LARGE_VALUES: usize = 20;
const LARGE_VALUE_BYTES: usize = 1 << 20;

/// Waits until the leader says that the archive has its current revision. Returns the newest archived one, since the first full
/// backup may begin later.
fn wait_archived(cluster: &Cluster) -> u64 {
    let revision = cluster.status(cluster.leader()).revision();
    eventually(&format!("revision {revision} is archived"), ARCHIVED_LIMIT, || {
        let backup = &cluster.nodes[cluster.leader()].status()?.0["backup"];
        backup["revision"].as_u64().filter(|archived| *archived >= revision).ok_or_else(|| backup.to_string())
    })
}

/// Waits until the status and the health of a node name a problem, and checks that the node serves clients.
fn wait_problem(cluster: &Cluster, named: &str) {
    eventually(&format!("the backup's problem is {named}"), ARCHIVED_LIMIT, || {
        let status = cluster.nodes[0].status()?;
        let (backup, health) = (&status.0["backup"], &status.0["health"]);
        let is_named = backup["problem"].as_str().is_some_and(|problem| problem.contains(named));
        let is_degraded = status.component("backup").0 == "degraded" && health["state"] == "degraded";
        (is_named && is_degraded).then_some(()).ok_or_else(|| format!("{backup} {health}"))
    });
    cluster.must_get(0, "any");
}

fn wait_recovered(cluster: &Cluster) {
    wait_archived(cluster);
    cluster.nodes[0].wait_component("backup", "healthy");
    assert_eq!(cluster.status(0).0["backup"]["problem"], json!(null));
}

/// `set_down` stops and starts the store, which is down during every other failure of the nodes.
fn random_moments_are_restored(archive: &Archive, mut set_down: impl FnMut(bool)) {
    let seed = seed();
    let mut dice = Dice::new(seed);
    let mut plan = archive.plan(nemesis::plan(), "100ms");
    plan.env.push(("VAULTDB_BACKUP_INTERVAL", "3s".to_owned()));
    let mut cluster = Cluster::start_plan(&plan);
    let writers = Writers::start(&cluster.ports(), seed);
    writers.wait_writes(50);
    let (first, began_ms) = (wait_archived(&cluster), now_ms());
    let mut is_down = false;
    nemesis::torment(&mut cluster, &mut dice, NEMESIS_SECONDS, |cluster, dice| {
        is_down = !is_down;
        set_down(is_down);
        nemesis::trouble(cluster, dice);
        writers.wait_writes(50);
    });
    set_down(false);
    let ended_ms = now_ms();
    writers.wait_writes(50);
    let ledger = writers.stop();
    cluster.wait_converged();
    wait_archived(&cluster);
    cluster.kill9_all(&cluster.running());

    println!("revisions {first} to {}, in {} ms", ledger.last_revision(), ended_ms - began_ms);
    // If the leader changes during the first full backup, the new one begins its own. The older backup may still arrive, before a gap.
    let gaps = archive.gaps();
    assert!(gaps.len() <= 1 && gaps.iter().all(|(_, before)| *before <= first), "{gaps:?}");
    archive.check_newest(&ledger);
    thread::scope(|scope| {
        for _ in 0..RESTORERS {
            let (ledger, mut dice) = (&ledger, Dice::new(dice.below(u64::MAX)));
            scope.spawn(move || {
                for moment in 0..MOMENTS / RESTORERS {
                    match moment % 2 {
                        0 => archive.check_revision(ledger, dice.within(first..ledger.last_revision() + 1)),
                        _ => archive.check_time(ledger, dice.within(began_ms..ended_ms)),
                    }
                }
            });
        }
    });
}

#[test]
#[ignore = "make release-check: many restores after a long run of faults"]
fn s3_restores_random_moments_whatever_breaks() {
    let Some(mut server) = SeaweedFs::start() else { return };
    random_moments_are_restored(&Archive::on(&server), |is_down| {
        println!("the S3 server is {}", if is_down { "killed" } else { "restarted" });
        server.kill_gateway();
        if !is_down {
            server.start_gateway();
        }
    });
}

#[test]
fn directory_restores_random_moments_whatever_breaks() {
    let directory = tempfile::tempdir().unwrap();
    random_moments_are_restored(&Archive::at(directory.path()), |_| {});
}

#[test]
fn s3_archive_of_several_pages_is_continued_and_restored() {
    let Some(server) = SeaweedFs::start() else { return };
    let archive = Archive::on(&server);
    let mut cluster = Cluster::start_plan(&archive.plan(Plan::nodes(1), "10ms"));
    let changes = format!("shop/{}/changes", cluster.status(0).cluster_id().unwrap());
    let writers = Writers::start(&cluster.ports(), seed());
    eventually("the changes need a second page", ARCHIVED_LIMIT, || {
        writers.wait_writes(200);
        let count = server.objects(&changes).len();
        (count > PAGE_OBJECTS + 10).then_some(()).ok_or_else(|| format!("{count} objects"))
    });
    let on_second_page = wait_archived(&cluster);
    cluster.kill9(0);
    cluster.restart(0);
    writers.wait_writes(50);
    let ledger = writers.stop();
    wait_archived(&cluster);
    archive.check_revision(&ledger, on_second_page);
    archive.check_newest(&ledger);
}

#[test]
fn s3_encrypted_upload_in_parts_survives_a_kill() {
    let Some(server) = SeaweedFs::start() else { return };
    let archive = Archive::on(&server);
    let mut cluster = Cluster::start(1);
    let mut noise = fastrand::Rng::with_seed(seed());
    for number in 0..LARGE_VALUES {
        let mut bytes = vec![0; LARGE_VALUE_BYTES / 4 * 3];
        noise.fill(&mut bytes);
        cluster.must_put(0, &format!("large/{number}"), &BASE64_STANDARD.encode(bytes));
    }
    cluster.terminate(0);
    let (plan, key) = (archive.one_node(), age::pq::Identity::generate());
    cluster.nodes[0].flags = [plan.flags, vec![format!("--backup-recipient={}", key.to_public())]].concat();
    cluster.nodes[0].env = plan.env;
    cluster.restart(0);
    let stored = || [".uploads", "shop"].map(|folder| server.objects(folder));
    eventually("a part is stored", ARCHIVED_LIMIT, || {
        let is_large = |object: &Value| object["FileSize"].as_u64() > Some(LARGE_VALUE_BYTES as u64);
        stored().iter().flatten().any(is_large).then_some(()).ok_or_else(|| "none".to_owned())
    });
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_formed();
    wait_archived(&cluster);
    cluster.must_put(0, "large/secret", "a change");
    wait_archived(&cluster);

    let objects = server.objects("shop");
    let in_parts = |object: &Value| object["Extended"].to_string().contains("Multipart-Parts-Count");
    assert!(objects.iter().any(in_parts), "{objects:?}");
    for object in &objects {
        assert!(
            !server.read(object).windows(6).any(|bytes| bytes == b"large/"),
            "{} shows a key",
            object["FullPath"]
        );
    }
    archive.restore_fails(&[], &["encrypted", "--identity"]);
    let identity = cluster.dir().join("identity");
    fs::write(&identity, key.to_string().expose_secret()).unwrap();
    let restored = archive.restore(Plan::nodes(1), &["--identity", identity.to_str().unwrap()]);
    assert!(
        restored.list(0, "linearizable").1 == cluster.list(0, "linearizable").1,
        "the restored keys differ"
    );
}

#[test]
fn rclone_keeps_an_archive_beside_the_files_of_others() {
    let Some(server) = Rclone::start() else { return };
    let archive = Archive { url: format!("s3://{BUCKET}/shop"), variables: server.variables() };
    let mut cluster = Cluster::start_plan(&archive.one_node());
    let writers = Writers::start(&cluster.ports(), seed());
    writers.wait_writes(50);
    wait_archived(&cluster);
    fs::write(server.bucket().join("shop/Icon\r"), "").unwrap();
    cluster.kill9(0);
    cluster.restart(0);
    writers.wait_writes(50);
    let ledger = writers.stop();
    wait_archived(&cluster);
    archive.check_newest(&ledger);

    // These values need an upload in parts.
    for number in 0..10 {
        let mut value = vec![0; 1 << 20];
        fastrand::fill(&mut value);
        assert_eq!(cluster.ask(0, &Request::put(format!("/v1/kv/large/{number}"), value)).status, 200);
    }
    let backup = |action: &str, url: &str| {
        let mut command = client(&cluster, &["backup", action, url]);
        command.envs(server.variables());
        command
    };
    let saved = String::from_utf8(succeeds(&mut backup("save", &archive.url))).unwrap();
    archive.verify();
    fails(&mut backup("verify", saved.split(' ').next().unwrap()), 1, &["is one file", "standard input"]);
}

#[test]
fn s3_wrong_settings_are_named_while_clients_are_served() {
    let Some(server) = SeaweedFs::start() else { return };
    for (variable, named) in
        [("AWS_SECRET_ACCESS_KEY", "SignatureDoesNotMatch"), ("AWS_ACCESS_KEY_ID", "InvalidAccessKeyId")]
    {
        let mut plan = Archive::on(&server).one_node();
        plan.env.push((variable, "wrong-value".to_owned()));
        let cluster = Cluster::start_plan(&plan);
        wait_problem(&cluster, named);
        cluster.must_put(0, "key", "value");
        let log = cluster.nodes[0].log_text();
        assert!(log.contains(named) && !log.contains("wrong-value"), "{log}");
    }

    let archive = Archive { url: "s3://later/shop".to_owned(), ..Archive::on(&server) };
    let cluster = Cluster::start_plan(&archive.one_node());
    wait_problem(&cluster, "NoSuchBucket");
    let writers = Writers::start(&cluster.ports(), seed());
    writers.wait_writes(20);
    server.create_bucket("later");
    let ledger = writers.stop();
    wait_recovered(&cluster);
    archive.check_newest(&ledger);
}

#[test]
fn s3_outage_leaves_a_gap_only_if_it_outlasts_the_history() {
    let Some(mut server) = SeaweedFs::start() else { return };
    let archive = Archive::on(&server);
    let mut cluster = Cluster::start_plan(&archive.one_node());
    let writers = Writers::start(&cluster.ports(), seed());
    let mut outage = |is_compacted: bool| {
        writers.wait_writes(20);
        wait_archived(&cluster);
        server.kill_gateway();
        wait_problem(&cluster, "refused");
        writers.wait_writes(20);
        let (revision, time_ms) = (cluster.status(0).revision(), now_ms());
        writers.wait_writes(20);
        if is_compacted {
            let request =
                Request::post("/v1/compact", json!({"revision": cluster.status(0).revision()}).to_string());
            assert_eq!(cluster.ask(0, &request).status, 200);
            // A running node can read compacted history until it has removed it.
            cluster.terminate(0);
            cluster.restart(0);
            wait_problem(&cluster, "refused");
        }
        server.start_gateway();
        wait_recovered(&cluster);
        (revision, time_ms, archive.gaps())
    };
    let (bridged, bridged_ms, gaps) = outage(false);
    assert_eq!(gaps, []);
    let (lost, lost_ms, gaps) = outage(true);
    assert!(matches!(gaps[..], [(after, before)] if after < lost && lost < before), "{lost} in {gaps:?}");
    let ledger = writers.stop();
    wait_archived(&cluster);

    archive.check_revision(&ledger, bridged);
    archive.check_time(&ledger, bridged_ms);
    archive.restore_fails(&["--to", &lost.to_string()], &["gap"]);
    archive.restore_fails(&["--to", &rfc_3339(lost_ms)], &["gap"]);
    archive.check_newest(&ledger);
}

#[test]
fn directory_on_a_full_disk_is_named_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(&directory.path().join("disk"), 16) {
        Ok(disk) => disk,
        Err(why) => return skip("an archive on a full disk", &why),
    };
    let archive = Archive::at(&disk.path.join("archive"));
    let cluster = Cluster::start_plan(&archive.one_node());
    let writers = Writers::start(&cluster.ports(), seed());
    writers.wait_writes(20);
    wait_archived(&cluster);
    // It takes nothing if an upload has used some of the space meanwhile.
    eventually("the disk is full", ARCHIVED_LIMIT, || {
        disk.leave(0);
        (disk.free_bytes() == 0).then_some(()).ok_or_else(|| format!("{} bytes are free", disk.free_bytes()))
    });
    wait_problem(&cluster, "No space left");
    writers.wait_writes(20);
    let while_full = cluster.status(0).revision();
    archive.verify();
    disk.clear();
    let ledger = writers.stop();
    wait_recovered(&cluster);
    archive.check_revision(&ledger, while_full);
    archive.check_newest(&ledger);
}

#[test]
fn directory_is_continued_by_a_restored_cluster_and_by_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let archive = Archive::at(directory.path());
    let mut first = Cluster::start_plan(&archive.one_node());
    let writers = Writers::start(&first.ports(), seed());
    writers.wait_writes(20);
    let early = wait_archived(&first);
    writers.wait_writes(20);
    let ledger = writers.stop();
    wait_archived(&first);
    first.kill9(0);

    let names = || {
        let mut find = Command::new("find");
        printed(find.arg(directory.path()).args(["-type", "f"]))
            .lines()
            .map(str::to_owned)
            .collect::<BTreeSet<_>>()
    };
    let before = names();
    let unrelated = Cluster::start_plan(&archive.one_node());
    unrelated.must_put(0, "unrelated", "value");
    wait_problem(&unrelated, "cluster");
    drop(unrelated);
    assert_eq!(names(), before);

    let mut expected = ledger.state_at(ledger.last_revision());
    let mut cluster_ids = Vec::new();
    for generation in ["second", "third"] {
        let flags = cluster_ids.last().map_or(Vec::new(), |id: &String| vec!["--cluster", id]);
        let restored = archive.restore(archive.one_node(), &flags);
        cluster_ids.push(restored.status(0).0["cluster"]["id"].as_str().unwrap().to_owned());
        assert_eq!(read_state(restored.port(0)), expected, "the {generation} cluster");
        restored.must_put(0, generation, "value");
        expected = read_state(restored.port(0));
        wait_recovered(&restored);
    }
    archive.restore_fails(&[], &["several", &cluster_ids[0], &cluster_ids[1]]);
    assert_eq!(archive.restored_state(&["--cluster", &cluster_ids[1]]), expected);
    assert!(names().is_superset(&before));
    archive.check_revision(&ledger, early);
}
