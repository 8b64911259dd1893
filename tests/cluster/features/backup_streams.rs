//! Backups through standard input and output, and the hash of a backup's file.

use std::fs;
use std::process::Command;

use crate::support::commands::{client, fails, input, succeeds};
use crate::support::{vaultdb, Cluster};

fn has_hash_of(printed: &[u8], backup: &[u8]) -> bool {
    let hash = succeeds(Command::new("sha256sum").stdin(input(backup)));
    let line = [b"file_sha256: ", &hash[..64]].concat();
    printed.split(|byte| *byte == b'\n').any(|printed| printed == line)
}

#[test]
fn backups_in_files_and_pipes_have_the_hash_that_sha256sum_prints() {
    let cluster = Cluster::start(1);
    cluster.must_put(0, "larger-than-a-pipe", &"v".repeat(200_000));
    let file = cluster.dir().join("saved");
    let printed = succeeds(client(&cluster, &["backup", "save"]).arg(&file));
    assert!(has_hash_of(&printed, &fs::read(&file).unwrap()));
    assert!(has_hash_of(
        &succeeds(vaultdb().args(["backup", "verify"]).arg(&file)),
        &fs::read(&file).unwrap()
    ));

    let piped = client(&cluster, &["backup", "save", "-"]).output().unwrap();
    assert!(piped.status.success() && has_hash_of(&piped.stderr, &piped.stdout));
    let verify = |bytes: &[u8]| {
        let mut command = vaultdb();
        command.args(["backup", "verify", "-"]).stdin(input(bytes));
        command
    };
    assert!(has_hash_of(&succeeds(&mut verify(&piped.stdout)), &piped.stdout));
    fails(&mut verify(&piped.stdout[..1_000]), 1, &["standard input is "]);
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    fails(client(&cluster, &["backup", "save", "-"]).stdout(full), 1, &["standard output: "]);
}
