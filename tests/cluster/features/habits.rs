//! What people try who know another store, or who give a node an unsuitable directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::Command;

use rustix::process::{kill_process, Pid, Signal};

use crate::support::commands::{client, fails, output_of, succeeds};
use crate::support::{vaultdb, Cluster, Plan};

const NOBODY: u32 = 65_534;

#[test]
fn habits_work_or_get_a_hint() {
    assert_eq!(succeeds(vaultdb().arg("version")), succeeds(vaultdb().arg("--version")));
    let cluster = Cluster::start_plan(&Plan { etcd: true, ..Plan::nodes(1) });
    fs::write(cluster.dir().join("file"), "content").unwrap();
    output_of(&cluster, "put app/a @nobody");
    let etcd_port = format!("--endpoints=localhost:{}", cluster.etcd_port(0));
    for (args, code, hint) in [
        (&["put", "app/a", "@file"][..], 2, "write `- < file` in its place"),
        (&["get", "app/"], 3, "repeat the command with --prefix app/ in"),
        (&["ls", "app/*"], 0, "no wildcard"),
        (&["del", "app/", "--prefix=false"], 2, "unexpected value"),
        (&["mv", "app/", "--prefix=new/"], 2, "unexpected value"),
        (&["get", "app/a", &etcd_port], 1, "HTTP port"),
        (&["put", "app/a", "1", &etcd_port], 1, "HTTP port"),
        (&["status", &etcd_port], 1, "HTTP port"),
    ] {
        fails(client(&cluster, args).current_dir(cluster.dir()), code, &[hint]);
    }
    output_of(&cluster, "mv --prefix=app/ new/");
    assert_eq!(output_of(&cluster, "get --prefix=new/"), "new/a = @nobody");
    assert!(output_of(&cluster, "del --prefix=new/").starts_with("deleted 1 key"));
}

#[test]
fn a_directory_of_root_is_explained_by_its_owner() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, mut data) = (vaultdb(), Path::new("/usr"));
    if rustix::process::geteuid().is_root() {
        // The other user may have no access to the directory of the build. `cp` keeps the file's descriptor out of this process.
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        succeeds(Command::new("cp").arg(env!("CARGO_BIN_EXE_vaultdb")).arg(dir.path()));
        (node, data) = (Command::new(dir.path().join("vaultdb")), dir.path());
        node.uid(NOBODY).gid(NOBODY);
    }
    fails(node.args(["-id", "n"]).arg(data), 1, &["belongs to root", "run chown -R "]);
}

#[test]
fn a_file_system_without_hard_links_is_refused_only_for_a_new_node() {
    let mut cluster = Cluster::start(1);
    let (source, library) = (cluster.dir().join("no_links.c"), cluster.dir().join("no_links.so"));
    fs::write(&source, "#include <errno.h>\nint linkat() { errno = EPERM; return -1; }\n").unwrap();
    succeeds(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]));
    // The port is taken, so a node that gets past the check ends as well.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let start = |data: &Path| {
        let flags = ["-id", "node0", "-haddr", &taken.local_addr().unwrap().to_string()];
        let output = vaultdb().env("LD_PRELOAD", &library).args(flags).arg(data).output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(log.contains("has no hard links"), "{log}");
        log.contains("cannot listen")
    };
    cluster.terminate(0);
    let new = cluster.dir().join("new");
    assert_eq!([start(&new), start(&new), start(&cluster.nodes[0].data)], [false, false, true]);
}

#[test]
fn a_packed_backup_is_not_called_damaged() {
    let dir = tempfile::tempdir().unwrap();
    // The frame of zstd has the window of 2 MiB with which its command packs a large file.
    let tar = [&[0; 257][..], b"ustar"].concat();
    let packed: [(&[u8], _); 5] = [
        (&tar, "tar -xf"),
        (b"PK\x03\x04", "`unzip FILE`"),
        (b"\x1f\x8b\x08", "gzip -dc"),
        (b"\x28\xb5\x2f\xfd\x04\x58", "zstd -dc"),
        (b"age-encryption.org/v1\n", "age -d"),
    ];
    for (start, advice) in packed {
        fs::write(dir.path().join("file"), [start, &[1; 100]].concat()).unwrap();
        for words in ["backup verify file", "restore file -id n data", "ls --from file"] {
            fails(vaultdb().args(words.split(' ')).current_dir(dir.path()), 1, &["is packed with", advice]);
        }
    }
}

#[test]
fn an_interrupted_backup_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = vaultdb();
    command.args(["backup", "save", "file", "--from", &silent.local_addr().unwrap().to_string()]);
    let mut save = command.current_dir(dir.path()).spawn().unwrap();
    let _connection = silent.accept().unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    kill_process(Pid::from_child(&save), Signal::TERM).unwrap();
    assert_eq!(save.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
