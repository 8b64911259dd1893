//! A cluster that is upgraded remembers that it had an archive.

use vaultdb_kv::settings::{Setting, SettingValue, SettingsChange};
use vaultdb_kv::{version, Command};

use crate::common::history::{apply, reopen};
use crate::common::store::open;

#[test]
fn an_archive_from_before_the_upgrade_counts_as_begun_and_a_later_one_does_not() {
    let raise = |to| Command::RaiseVersion { to };
    let flags = [(Setting::BackupTo, SettingValue::Text("/archive".into()))].into();
    let announce = SettingsChange::Announce { node: "a".into(), flags, members: vec!["a".into()] };
    let announce = Command::ChangeSettings(announce.into());
    for (commands, has_begun) in [
        ([announce.clone(), raise(version::ARCHIVE_STATE)], true),
        ([raise(version::ARCHIVE_STATE), announce], false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        apply(&store, &[raise(version::ARCHIVE_STATE - 1)]);
        apply(&store, &commands);
        store.flush().unwrap();
        let store = reopen(store, dir.path());
        assert_eq!(store.settings().has_begun_archive(store.cluster_version()), has_begun);
    }
}
