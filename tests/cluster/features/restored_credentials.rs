//! The clients of a secure cluster after a restore.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{json, Value};
use vaultdb_kv::backup::{BackupEncoder, BackupFormat};
use vaultdb_storage::BackupFile;

use crate::core::backup::restore_args;
use crate::features::archive_commands::recipient;
use crate::support::access::{self, Access};
use crate::support::cluster::FORM_LIMIT;
use crate::support::commands::{client, fails, succeeds};
use crate::support::frozen::KEY_FILE;
use crate::support::{eventually, http, vaultdb, Cluster, Plan, Request};

const OTHER_SECRET: &str = "fedcba9876543210fedcba9876543210";

/// One node, and clients that have what it gave them.
struct Site {
    cluster: Cluster,
    /// With which the node has the secret.
    secret_flag: String,
    token: String,
    session: String,
    lease: String,
}

fn text(command: &mut Command) -> String {
    String::from_utf8(succeeds(command)).unwrap()
}

fn auth(cluster: &Cluster, method: &str, body: Value) -> Option<Value> {
    let request = Request::post(format!("/v3/auth/{method}"), body.to_string());
    let answer = http::send(cluster.etcd_port(0), &request).unwrap();
    (answer.status == 200).then(|| answer.json())
}

fn sign_in(cluster: &Cluster) -> Option<String> {
    let answer = auth(cluster, "authenticate", json!({ "name": "ada", "password": "pw" }))?;
    Some(answer["token"].as_str()?.to_owned())
}

impl Site {
    fn start(flags: impl Fn(&Path) -> Vec<String>) -> Self {
        let env =
            vec![("VAULTDB_BACKUP_CHANGES_INTERVAL", "50ms".into()), ("VAULTDB_BALLAST_BYTES", "0".into())];
        let mut cluster = Cluster::prepare(&Plan { secure: true, etcd: true, env, ..Plan::nodes(1) });
        let (dir, secret_flag) = (cluster.dir(), cluster.nodes[0].flags[0].clone());
        cluster.nodes[0].flags.extend(flags(&dir));
        cluster.restart(0);
        cluster.wait_formed();
        fs::copy(cluster.nodes[0].data.join("ca.pem"), dir.join("ca.pem")).unwrap();
        let create = ["token", "create", "app", "--write", "app/", "--certificate"];
        let created = client(&cluster, &create).arg(dir.join("app")).output().unwrap();
        let token = String::from_utf8(created.stdout).unwrap().trim().to_owned();
        // The keys from app/ to app0.
        let permission = json!({ "permType": "READ", "key": "YXBwLw==", "range_end": "YXBwMA==" });
        for (method, body) in [
            ("role/add", json!({ "name": "reader" })),
            ("role/grant", json!({ "name": "reader", "perm": permission })),
            ("user/add", json!({ "name": "ada", "password": "pw" })),
            ("user/grant", json!({ "user": "ada", "role": "reader" })),
        ] {
            auth(&cluster, method, body).expect(method);
        }
        let put =
            Request::put("/v1/kv/app/k?ttl=1h", "v").header("Authorization", &format!("Bearer {token}"));
        assert_eq!(cluster.ask(0, &put).status, 200);
        let leases = cluster.ask(0, &Request::get("/v1/leases")).json();
        let lease = leases["leases"][0]["lease"].as_str().unwrap().to_owned();
        Self { session: sign_in(&cluster).unwrap(), cluster, secret_flag, token, lease }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir().join(name)
    }

    fn working_clients(&self) -> Vec<&'static str> {
        let answers = |request: Request, bearer: &str| {
            self.cluster.ask(0, &request.header("Authorization", &format!("Bearer {bearer}"))).status == 200
        };
        let reads = |bearer: &str| answers(Request::get("/v1/kv/app/k"), bearer);
        let get = || client(&self.cluster, &["get", "app/k"]);
        let (mut with_authority, mut with_certificate) = (get(), get());
        with_authority.env("VAULTDB_TLS_CA", self.path("ca.pem"));
        with_certificate.env_remove("VAULTDB_TOKEN").arg("--client-cert").arg(self.path("app/cert.pem"));
        with_certificate.arg("--client-key").arg(self.path("app/key.pem"));
        let clients = [
            ("ca.pem", with_authority.output().unwrap().status.success()),
            ("certificate", with_certificate.output().unwrap().status.success()),
            ("session", reads(&self.session)),
            ("token", reads(&self.token)),
            (
                "lease",
                answers(Request::post(format!("/v1/leases/{}/keepalive", self.lease), ""), &self.token),
            ),
            ("password", sign_in(&self.cluster).is_some_and(|session| reads(&session))),
        ];
        clients.into_iter().filter_map(|(name, works)| works.then_some(name)).collect()
    }

    /// Returns what the command prints.
    fn restore(&mut self, from: &str, flags: &[&str]) -> String {
        text(&mut self.restore_command(from, flags))
    }

    #[track_caller]
    fn refuses(&mut self, from: &str, flags: &[&str], named: &[&str]) {
        fails(&mut self.restore_command(from, flags), 2, named);
        assert_eq!(fs::read_dir(&self.cluster.nodes[0].data).unwrap().count(), 1, "only the lock is left");
    }

    fn restore_command(&mut self, from: &str, flags: &[&str]) -> Command {
        if self.cluster.nodes[0].runs() {
            self.cluster.kill9(0);
        }
        self.cluster.wipe(0);
        let mut command = vaultdb();
        command.args(restore_args(&self.cluster, 0, &self.path(from))).args(flags);
        command
    }

    /// Starts the restored node, which has its secret in its directory.
    fn clients_after_start(&mut self, secret: &str) -> Vec<&'static str> {
        for port in [self.cluster.port(0), self.cluster.etcd_port(0)] {
            access::set(port, Access::admin_of(secret));
        }
        self.cluster.nodes[0].flags.clear();
        self.cluster.restart(0);
        self.cluster.wait_formed();
        self.working_clients()
    }
}

const ALL: [&str; 6] = ["ca.pem", "certificate", "session", "token", "lease", "password"];

#[track_caller]
fn assert_says(printed: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| printed.contains(part)), "{parts:?} are not in: {printed}");
}

#[test]
fn clients_work_after_the_restore_of_a_file_or_it_says_which_do_not() {
    let mut site = Site::start(|_| Vec::new());
    assert_eq!(site.working_clients(), ALL);
    let operator = client(&site.cluster, &["token", "create", "cron", "--operator"]).output().unwrap().stdout;
    let operator = String::from_utf8(operator).unwrap();
    for (name, flags, says, has_hash) in [
        ("admin", &[][..], "credentials: 2 tokens, 1 user, 1 role", true),
        ("operator", &["--token", operator.trim()], "credentials: sealed", false),
        ("keys", &["--without-credentials"], "omitted: tokens, users and roles", false),
    ] {
        assert_says(
            &text(client(&site.cluster, &["backup", "save"]).arg(site.path(name)).args(flags)),
            &[says],
        );
        let bytes = fs::read(site.path(name)).unwrap();
        let has = |text: &str| bytes.windows(text.len()).any(|found| found == text.as_bytes());
        assert_eq!([has("$2b$"), has(access::CLUSTER_SECRET), has(&site.token)], [has_hash, false, false]);
    }
    let unasked = site.cluster.ask(0, &Request::get("/v1/snapshot"));
    fs::write(site.path("plain"), unasked.body).unwrap();

    let same = site.secret_flag.clone();
    let printed = site.restore("operator", &[&same]);
    assert_says(&printed, &["restored credentials: 2 tokens, 1 user, 1 role", "are valid again"]);
    assert!(!printed.contains("cluster secret that"), "{printed}");
    assert_eq!(site.clients_after_start(access::CLUSTER_SECRET), ALL);

    site.restore("plain", &[&same]);
    assert_eq!(site.clients_after_start(access::CLUSTER_SECRET), ALL);

    assert_says(&site.restore("admin", &[&same, "--without-credentials"]), &["none, as asked"]);
    assert_eq!(site.clients_after_start(access::CLUSTER_SECRET), ["ca.pem"]);

    fs::write(site.path("other"), OTHER_SECRET).unwrap();
    let other = format!("--cluster-secret-file={}", site.path("other").display());
    assert_says(&site.restore("admin", &[&other]), &["2 tokens", "clients need the new ca.pem"]);
    assert_eq!(site.clients_after_start(OTHER_SECRET), ["token", "lease", "password"]);

    site.refuses("operator", &[&other], &["sealed", "--without-credentials"]);
    site.refuses("keys", &[&same], &["lacks the tokens", "--without-credentials"]);
    assert_says(&site.restore("keys", &[&same, "--without-credentials"]), &["none, as asked"]);
}

#[test]
fn only_insecure_opens_the_data_of_a_secure_cluster() {
    let mut site = Site::start(|dir| vec![format!("--backup-to={}", dir.join("archive").display())]);
    let save = |name: &str, flags: &[&str]| {
        let mut command = client(&site.cluster, &["backup", "save"]);
        command.arg(site.path(name)).args(flags);
        command
    };
    succeeds(&mut save("file", &[]));
    succeeds(&mut save("keys", &["--without-credentials"]));
    fails(&mut save("open.db", &["--format=etcd"]), 1, &["user root", "--insecure"]);
    assert!(!site.path("open.db").exists());
    succeeds(&mut save("open.db", &["--format=etcd", "--insecure"]));
    auth(&site.cluster, "user/add", json!({ "name": "root", "password": "pw" })).unwrap();
    auth(&site.cluster, "user/grant", json!({ "user": "root", "role": "root" })).unwrap();
    succeeds(&mut save("etcd.db", &["--format=etcd"]));
    wait_archived(&site.cluster);

    for from in ["file", "keys", "etcd.db", "archive"] {
        for flags in [&[][..], &["--without-credentials"]] {
            site.refuses(from, flags, &["--cluster-secret-file", "--insecure"]);
        }
        site.restore(from, &["--insecure"]);
    }
}

#[test]
fn a_backup_that_omits_data_must_be_asked_for() {
    let cluster = Cluster::start(1);
    let file = cluster.dir().join("backup");
    succeeds(client(&cluster, &["backup", "save"]).arg(&file));
    let mut header = BackupFile::open(&file).unwrap().verify().unwrap().0;
    header.omitted = Some("create revisions and versions of keys".into());
    let (mut encoder, beginning) = BackupEncoder::begin(&header, BackupFormat::V1);
    fs::write(&file, [beginning, encoder.end()].concat()).unwrap();
    let mut restore = vaultdb();
    restore.arg("restore").arg(&file).arg("-id=n").arg(cluster.dir().join("restored"));
    fails(&mut restore, 2, &["omits create revisions", "--allow-incomplete"]);
    succeeds(restore.arg("--allow-incomplete"));
}

fn wait_archived(cluster: &Cluster) {
    eventually("the archive is current", FORM_LIMIT, || {
        let backup = cluster.status(0).0["backup"].clone();
        (backup["age_seconds"].as_f64() == Some(0.0)).then_some(()).ok_or(backup.to_string())
    });
}

#[test]
fn a_revocation_in_an_idle_cluster_holds_unless_the_old_credentials_are_asked_for() {
    let mut site = Site::start(|dir| {
        let to = format!("--backup-to={}", dir.join("archive").display());
        vec![to, format!("--backup-recipient={}", recipient())]
    });
    wait_archived(&site.cluster);
    let before = site.cluster.must_put(0, "k", "before").to_string();
    site.cluster.must_put(0, "k", "last");
    wait_archived(&site.cluster);
    assert_eq!(site.cluster.ask(0, &Request::delete("/v1/tokens/app")).status, 200);
    wait_archived(&site.cluster);
    text(vaultdb().args(["backup", "verify", "--identity", KEY_FILE]).arg(site.path("archive")));

    let (secret, revoked) = (site.secret_flag.clone(), ["ca.pem", "session", "password"]);
    for (flags, working, warns) in [
        (&[][..], &revoked[..], false),
        (&["--to", &before], &revoked, false),
        (&["--to", &before, "--old-credentials"], &ALL, true),
    ] {
        let printed = site.restore("archive", &[&[&secret, "--identity", KEY_FILE], flags].concat());
        assert_eq!(printed.contains("warning"), warns, "{printed}");
        assert_eq!(site.clients_after_start(access::CLUSTER_SECRET), working, "{flags:?}");
    }
}

#[test]
fn a_revocation_in_a_later_timeline_is_not_passed_over() {
    let mut site = Site::start(|dir| vec![format!("--backup-to={}", dir.join("archive").display())]);
    let flags = site.cluster.nodes[0].flags.clone();
    let secret = site.secret_flag.clone();
    let before = site.cluster.must_put(0, "k", "before").to_string();
    wait_archived(&site.cluster);
    let restore_and_archive = |site: &mut Site| {
        site.restore("archive", &[&secret, "--to", &before]);
        site.cluster.nodes[0].flags.clone_from(&flags);
        site.cluster.restart(0);
        site.cluster.wait_formed();
        wait_archived(&site.cluster);
    };
    // The second restore meets a later timeline with the same credentials.
    restore_and_archive(&mut site);
    restore_and_archive(&mut site);
    assert_eq!(site.cluster.ask(0, &Request::delete("/v1/tokens/app")).status, 200);
    wait_archived(&site.cluster);
    let mut again = site.restore_command("archive", &[&secret, "--to", &before]);
    fails(&mut again, 1, &["later timeline", "--newest-credentials"]);
    succeeds(again.arg("--newest-credentials"));
}

#[test]
fn a_revocation_is_not_passed_over_in_timelines_that_a_command_has_saved() {
    let mut site = Site::start(|_| Vec::new());
    let secret = site.secret_flag.clone();
    let save = |site: &Site| {
        let archive = format!("{}/", site.path("archive").display());
        succeeds(&mut client(&site.cluster, &["backup", "save", &archive]));
    };
    let before = site.cluster.must_put(0, "k", "before").to_string();
    save(&site);
    site.restore("archive", &[&secret]);
    site.cluster.restart(0);
    site.cluster.wait_formed();
    assert_eq!(site.cluster.ask(0, &Request::delete("/v1/tokens/app")).status, 200);
    save(&site);
    let mut again = site.restore_command("archive", &[&secret, "--to", &before]);
    fails(&mut again, 1, &["later timeline", "--newest-credentials"]);
}
