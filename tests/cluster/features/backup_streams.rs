//! Backups through standard input and output, the hash of a backup's file, and downloads that go wrong.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::iter::repeat_with;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::thread;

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
    fails(
        client(&cluster, &["backup", "save", "-"]).stdout(full),
        1,
        &["standard output: ", "Free some space"],
    );
}

#[test]
fn a_backup_replaces_no_link_and_no_pipe() {
    let cluster = Cluster::start(1);
    let [earlier, link, pipe] = ["earlier", "link", "pipe"].map(|name| cluster.dir().join(name));
    fs::write(&earlier, "content").unwrap();
    std::os::unix::fs::symlink(&earlier, &link).unwrap();
    succeeds(Command::new("mkfifo").arg(&pipe));
    for target in [&link, &pipe] {
        for flags in [&[][..], &["--format", "etcd"]] {
            fails(
                client(&cluster, &["backup", "save"]).args(flags).arg(target),
                2,
                &["is not a regular file"],
            );
            assert!(!fs::symlink_metadata(target).unwrap().is_file());
        }
    }
    assert_eq!(fs::read(&earlier).unwrap(), b"content");
}

/// Saves `file` from a server that sends `body`, which is less than it has announced if `announced_bytes` says so.
fn save_from_server(file: &Path, format: &str, body: &[u8], announced_bytes: usize, words: &[&str]) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::scope(|scope| {
        scope.spawn(|| {
            let (mut connection, _) = listener.accept().unwrap();
            let mut request = BufReader::new(&connection).lines();
            request.find(|line| line.as_ref().unwrap().is_empty());
            write!(connection, "HTTP/1.1 200 OK\r\nContent-Length: {announced_bytes}\r\n\r\n").unwrap();
            // The command hangs up once it has seen the damage.
            let _ = connection.write_all(body);
        });
        fails(vaultdb().args(["backup", "save", "--format", format, "--from", &address]).arg(file), 1, words);
    });
}

#[test]
fn a_bad_download_leaves_the_previous_file_alone() {
    let cluster = Cluster::start(1);
    // The backup is larger than all buffers between the stages of the command, and than one part of an upload when it is compressed.
    for number in 0..24 {
        cluster.must_put(
            0,
            &format!("key{number:02}"),
            &String::from_iter(repeat_with(fastrand::alphanumeric).take(1_000_000)),
        );
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved");
    succeeds(client(&cluster, &["backup", "save"]).arg(&file));
    let good = fs::read(&file).unwrap();
    let flipped = |at: usize| [&good[..at], &[good[at] ^ 1], &good[at + 1..]].concat();
    for format in ["vaultdb", "etcd"] {
        for (body, reason) in [
            (flipped(1_000), "checksum"),
            (flipped(good.len() - 100), "checksum"),
            (good[..good.len() - 1].to_vec(), "truncated"),
            ([&good[..], b"more"].concat(), "bytes follow the trailer"),
        ] {
            save_from_server(&file, format, &body, body.len(), &["the backup is damaged at byte", reason]);
        }
        // The cause is the lost connection, whether the backup is complete by then or not.
        save_from_server(
            &file,
            format,
            &good[..good.len() / 2],
            good.len(),
            &["127.0.0.1", "run the command again"],
        );
        save_from_server(&file, format, &good, good.len() + 1, &["127.0.0.1"]);
        assert!(fs::read(&file).unwrap() == good);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no partial file is left");
    }

    let archive = tempfile::tempdir().unwrap();
    save_from_server(archive.path(), "vaultdb", &good[..good.len() - 1], good.len(), &["127.0.0.1"]);
    assert_eq!(
        succeeds(Command::new("find").arg(archive.path()).args(["-type", "f"])),
        b"",
        "no part is left"
    );
}
