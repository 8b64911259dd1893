//! A quarantine continues after a crash at any step, and no data get lost.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::PathBuf;
use std::sync::Barrier;
use std::thread;

use tempfile::TempDir;

use super::*;
use crate::repair::known_members::tests::write as write_members;

const REASON: &str = "the log is corrupt";

/// A data directory in which each part contains its own name.
fn member() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = Identity::new("a");
    identity.bootstrap();
    identity.cluster_id = Some("c".into());
    identity.save(dir.path()).unwrap();
    for part in &PARTS[..3] {
        fs::create_dir(dir.path().join(part)).unwrap();
        fs::write(dir.path().join(part).join("file"), part).unwrap();
    }
    write_members(dir.path(), "c", "a", &[("a", "here:1"), ("b", "there:2"), ("c", "")]);
    dir
}

fn part(dir: &Path, name: &str) -> PathBuf {
    match name {
        "identity.json" => dir.join(name),
        _ => dir.join(name).join("file"),
    }
}

fn expected() -> Rebuild {
    Rebuild { cluster_id: "c".into(), former_id: Some(1), peers: vec!["there:2".into()] }
}

fn damaged(message: &str) -> Reason {
    Reason::Damaged(message.into())
}

#[test]
fn earlier_data_are_named_until_the_rebuild_is_over() {
    let dir = member();
    let dir = dir.path();
    mark(dir, damaged(REASON)).unwrap();
    assert_eq!(data_before_rebuild(dir), None);
    set_aside(dir, "a", &[]).unwrap();
    assert_eq!(data_before_rebuild(dir), Some(dir.join(QUARANTINED)));
    joined(dir).unwrap();
    assert_eq!(data_before_rebuild(dir), Some(dir.join(QUARANTINED)));
    over(dir).unwrap();
    assert_eq!(data_before_rebuild(dir), None);
}

#[test]
fn continues_after_a_kill_at_any_step() {
    for killed_after in 0.. {
        let dir = member();
        let dir = dir.path();
        // Data of an earlier quarantine are removed first.
        fs::create_dir(dir.join(QUARANTINED)).unwrap();
        fs::write(dir.join(QUARANTINED).join("old"), "old").unwrap();
        mark(dir, damaged(REASON)).unwrap();
        let mut record = load(dir).unwrap().unwrap();
        let mut over = false;
        for _ in 0..killed_after {
            over |= !step(dir, "a", &[], &mut record).unwrap();
        }
        assert_eq!(set_aside(dir, "a", &[]).unwrap(), expected(), "killed after {killed_after} steps");
        let aside = dir.join(QUARANTINED);
        for name in PARTS {
            assert!(!dir.join(name).exists(), "{name} after {killed_after}");
            assert!(part(&aside, name).exists(), "{name} after {killed_after}");
        }
        assert!(!aside.join("old").exists());
        // As by a start after a kill before the node had joined.
        assert_eq!(set_aside(dir, "a", &[]).unwrap(), expected());
        if over {
            assert!(killed_after > PARTS.len());
            return;
        }
    }
}

/// If the identity is damaged, `members.json` names the cluster. Without both, nothing is moved.
#[test]
fn the_cluster_must_be_known() {
    let dir = member();
    let dir = dir.path();
    let identity = dir.join("identity.json");
    fs::write(&identity, "{").unwrap();
    mark(dir, damaged(REASON)).unwrap();
    fs::rename(dir.join("members.json"), dir.join("hidden")).unwrap();
    let others = vec!["there:3".to_owned()];
    let refused = set_aside(dir, "a", &others).unwrap_err().to_string();
    assert!(refused.contains(REASON) && refused.contains("cluster is unknown"), "{refused}");
    assert!(identity.exists() && dir.join("wal").exists() && !dir.join(QUARANTINED).exists());
    // A file of a node with another name is ignored.
    fs::rename(dir.join("hidden"), dir.join("members.json")).unwrap();
    assert!(set_aside(dir, "b", &others).is_err());
    let rebuild = set_aside(dir, "a", &others).unwrap();
    assert_eq!(rebuild.peers, ["there:2", "there:3"]);
    assert_eq!((rebuild.cluster_id.as_str(), rebuild.former_id), ("c", Some(1)));
}

#[test]
fn refused_without_other_members() {
    let dir = member();
    write_members(dir.path(), "c", "a", &[("a", "here:1")]);
    plan(dir.path(), "a", REASON, &[]).unwrap_err();
    mark(dir.path(), damaged(REASON)).unwrap();
    let refused = set_aside(dir.path(), "a", &[]).unwrap_err().to_string();
    assert!(refused.contains("no other member"), "{refused}");
    assert!(dir.path().join("wal").exists());
    assert_eq!(found(dir.path()).unwrap(), Some((Phase::Found, REASON.to_owned())));
}

/// Otherwise a faulty disk would cause endless rebuilds.
#[test]
fn quarantines_per_hour_are_limited() {
    let dir = member();
    let dir = dir.path();
    for _ in 0..QUARANTINES_MAX {
        mark(dir, damaged(REASON)).unwrap();
        set_aside(dir, "a", &[]).unwrap();
        Identity { cluster_id: Some("c".into()), node_id: Some(7), ..Identity::new("a") }.save(dir).unwrap();
        joined(dir).unwrap();
        over(dir).unwrap();
        assert_eq!(found(dir).unwrap(), Some((Phase::Over, REASON.to_owned())));
    }
    mark(dir, damaged(REASON)).unwrap();
    let refused = set_aside(dir, "a", &[]).unwrap_err().to_string();
    assert!(refused.contains("4th time within an hour"), "{refused}");
    assert!(dir.join("identity.json").exists());
    // They no longer count after an hour.
    let marked = load(dir).unwrap().unwrap();
    let hour_ms = u64::try_from(WINDOW.as_millis()).unwrap();
    let later = begin(dir, "a", &[], &marked, unix_ms() + hour_ms).unwrap();
    assert_eq!(later.at_ms.len(), 1);
}

/// Sets the data aside, joins again and writes new data with this content.
fn set_aside_and_join(dir: &Path, new_data: &str) {
    mark(dir, damaged(REASON)).unwrap();
    set_aside(dir, "a", &[]).unwrap();
    Identity { cluster_id: Some("c".into()), node_id: Some(7), ..Identity::new("a") }.save(dir).unwrap();
    fs::create_dir(dir.join("wal")).unwrap();
    fs::write(part(dir, "wal"), new_data).unwrap();
    joined(dir).unwrap();
}

/// The first data are kept until a rebuild is complete, however often the new ones are damaged.
#[test]
fn first_data_are_kept_until_rebuilt() {
    let dir = member();
    let dir = dir.path();
    let log_in = |place: &str| fs::read_to_string(part(&dir.join(place), "wal")).ok();
    let whole = Some("wal".to_owned());
    set_aside_and_join(dir, "first");
    assert_eq!((log_in(QUARANTINED), log_in(FIRST)), (whole.clone(), None));
    set_aside_and_join(dir, "second");
    assert_eq!((log_in(QUARANTINED), log_in(FIRST)), (Some("first".into()), whole.clone()));
    // Without the record, the phase is unknown.
    fs::write(dir.join(FILE.name), "{").unwrap();
    set_aside_and_join(dir, "third");
    assert_eq!((log_in(QUARANTINED), log_in(FIRST)), (Some("second".into()), whole));
    over(dir).unwrap();
    set_aside_and_join(dir, "fourth");
    assert_eq!((log_in(QUARANTINED), log_in(FIRST)), (Some("third".into()), None));
}

/// New data may be damaged before the node has joined. They are set aside as well, and only the record knows the cluster.
#[test]
fn damaged_before_it_has_joined() {
    const AGAIN: &str = "the identity is damaged";
    let kept = |dir: &Path, place: &str, name: &str| fs::read_to_string(part(&dir.join(place), name)).ok();
    for killed_after in 0..PARTS.len() {
        let dir = member();
        let dir = dir.path();
        mark(dir, damaged(REASON)).unwrap();
        set_aside(dir, "a", &[]).unwrap();
        fs::remove_file(dir.join("members.json")).unwrap();
        for time in 2..=QUARANTINES_MAX {
            let begun = time.to_string();
            fs::write(dir.join("identity.json"), &begun).unwrap();
            fs::create_dir(dir.join("wal")).unwrap();
            fs::write(part(dir, "wal"), &begun).unwrap();
            plan(dir, "a", AGAIN, &[]).unwrap();
            mark(dir, damaged(AGAIN)).unwrap();
            let mut record = load(dir).unwrap().unwrap();
            for _ in 0..killed_after {
                step(dir, "a", &[], &mut record).unwrap();
            }
            let rebuild = set_aside(dir, "a", &[]).unwrap();
            assert_eq!(rebuild, expected(), "killed after {killed_after} steps");
            assert_eq!(found(dir).unwrap(), Some((Phase::Joining, AGAIN.to_owned())));
            assert_eq!(load(dir).unwrap().unwrap().at_ms.len(), time);
            assert!(!dir.join("identity.json").exists() && !dir.join("wal").exists());
            for name in ["wal", "identity.json"] {
                assert_eq!(kept(dir, QUARANTINED, name).as_ref(), Some(&begun), "{name}");
            }
            assert_eq!(kept(dir, FIRST, "wal").as_deref(), Some("wal"), "the first data");
            assert!(part(&dir.join(FIRST), "identity.json").exists());
        }
        fs::write(dir.join("identity.json"), "once more").unwrap();
        let refused = plan(dir, "a", AGAIN, &[]).unwrap_err().to_string();
        assert!(refused.contains("4th time within an hour"), "{refused}");
    }
}

/// When a corruption is found at the moment at which a rebuild ends, the mark stays.
#[test]
fn marked_while_the_rebuild_ends() {
    const ROUNDS: usize = 200;
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for round in 0..ROUNDS {
        let rebuilding =
            Record { phase: Phase::Rebuilding, ..Record::found(damaged("before"), Vec::new(), false) };
        FILE.save(dir, &rebuilding).unwrap();
        let both = Barrier::new(2);
        thread::scope(|scope| {
            scope.spawn(|| {
                both.wait();
                over(dir).unwrap();
            });
            both.wait();
            mark(dir, damaged(REASON)).unwrap();
        });
        assert_eq!(found(dir).unwrap(), Some((Phase::Found, REASON.to_owned())), "round {round}");
    }
}

#[test]
fn first_data_survive_a_kill_while_they_are_moved() {
    let dir = member();
    let dir = dir.path();
    set_aside_and_join(dir, "first");
    mark(dir, damaged(REASON)).unwrap();
    remove_earlier(dir, true).unwrap();
    assert_eq!(load(dir).unwrap().unwrap().phase, Phase::Found, "killed here");
    set_aside(dir, "a", &[]).unwrap();
    assert_eq!(fs::read_to_string(part(&dir.join(FIRST), "wal")).unwrap(), "wal");
    assert_eq!(fs::read_to_string(part(&dir.join(QUARANTINED), "wal")).unwrap(), "first");
}

/// It never makes a data directory look new.
#[test]
fn a_damaged_record() {
    let dir = member();
    let dir = dir.path();
    fs::write(dir.join(FILE.name), "{").unwrap();
    assert_eq!(found(dir).unwrap(), None, "there is an identity");
    mark(dir, damaged(REASON)).unwrap();
    set_aside(dir, "a", &[]).unwrap();
    fs::write(dir.join(FILE.name), "{").unwrap();
    assert!(found(dir).is_err());
}

#[test]
fn only_tables_that_have_not_diverged_make_room() {
    let stored =
        r#""the state of this node differs from the majority's at log index 7: it must not be used""#;
    let of_0_6_0: Reason = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&of_0_6_0).unwrap(), stored);
    for (reason, keeps_tables) in
        [(damaged(REASON), false), (Reason::Diverged("any words".into()), true), (of_0_6_0, true)]
    {
        let dir = member();
        let (dir, aside) = (dir.path(), dir.path().join(QUARANTINED));
        mark(dir, reason).unwrap();
        set_aside(dir, "a", &[]).unwrap();
        joined(dir).unwrap();
        remove_tables(dir).unwrap();
        assert_eq!(PARTS.map(|name| part(&aside, name).exists()), [true, keeps_tables, keeps_tables, true]);
    }
}
