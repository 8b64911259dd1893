//! The data directories that each release wrote in etcd's place open in this one. Requests go to etcd's JSON gateway.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{Engine, BASE64_STANDARD};
use serde_json::{json, Value};

use crate::support::cluster::FORM_LIMIT;
use crate::support::frozen::{assert_same, releases_since, Frozen};
use crate::support::{eventually, http, vaultdb, Cluster, Request, Response};

/// The first peer address. Members do not use its UDP port, so that serves as a lock.
const LOCK_ADDRESS: &str = "127.86.68.1:13890";
/// Time limit for another test process to be done with the peer URLs.
const LOCK_LIMIT: Duration = Duration::from_secs(120);
/// The TTL of each lease.
const CENTURY_SECONDS: u64 = 100 * 365 * 24 * 3600;
/// In the data directory of a member with `--wal-dir`: the link to the folder of its log.
const LOG_LINK: &str = "member/vaultdb/wal/moved";

/// The members keep their peer URLs, as in a real upgrade, so only one process may run them.
fn lock_peer_urls() -> UdpSocket {
    eventually("no other test uses the peer URLs", LOCK_LIMIT, || {
        UdpSocket::bind(LOCK_ADDRESS).map_err(|error| error.to_string())
    })
}

/// The `--wal-dir` that the member had, if any.
fn wal_dir(data: &Path) -> Option<PathBuf> {
    let dir = data.with_file_name(data.file_name()?.to_str()?.replace("node", "wal"));
    dir.canonicalize().ok()
}

/// The release wrote an absolute link, which is relative in the archive.
fn make_link_absolute(data: &Path) {
    let link = data.join(LOG_LINK);
    let folder = link.canonicalize().unwrap();
    fs::remove_file(&link).unwrap();
    symlink(folder, link).unwrap();
}

fn start(cluster: &mut Cluster, node: usize, frozen: &Frozen) {
    let listen_url = format!("http://127.0.0.1:{}", cluster.etcd_port(node));
    let node = &mut cluster.nodes[node];
    let member = frozen.list("members").iter().find(|member| member["name"] == node.name).unwrap();
    let [peer_url, client_url] = ["peerURLs", "clientURLs"].map(|urls| member[urls][0].as_str().unwrap());
    let mut command = vaultdb();
    command.args(["etcd", "--name", &node.name, "--data-dir"]).arg(&node.data);
    command.args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]);
    command.args(["--listen-client-urls", &listen_url, "--advertise-client-urls", client_url]);
    if let Some(dir) = wal_dir(&node.data) {
        command.arg("--wal-dir").arg(dir);
    }
    // The sessions in the data must not have expired.
    command.arg(format!("--auth-token-ttl={CENTURY_SECONDS}"));
    node.spawn(&mut command);
}

/// A client of one member.
struct Client {
    port: u16,
    session: Option<String>,
}

impl Client {
    fn sign_in(port: u16, name: &str, password: &str) -> Self {
        let anonymous = Self { port, session: None };
        let answer = anonymous.call("auth/authenticate", json!({"name": name, "password": password})).ok();
        Self { port, session: answer["token"].as_str().map(str::to_owned) }
    }

    /// Repeats the request while the member is starting or has no leader.
    fn call(&self, method: &str, body: Value) -> Response {
        let mut request = Request::post(format!("/v3/{method}"), body.to_string());
        if let Some(session) = &self.session {
            request = request.header("Authorization", session);
        }
        eventually(&format!("the member answers {method}"), FORM_LIMIT, || {
            let answer = http::send(self.port, &request).map_err(|failure| failure.to_string())?;
            match answer.status {
                503 => Err(answer.text()),
                _ => Ok(answer),
            }
        })
    }

    fn get(&self, key: &str) -> Response {
        self.call("kv/range", json!({"key": BASE64_STANDARD.encode(key)}))
    }
}

/// The gateway writes 64-bit numbers as text.
fn number(value: &Value) -> u64 {
    value.as_str().unwrap().parse().unwrap()
}

/// The key that the test adds begins with a byte after all others.
fn check_keys(root: &Client, frozen: &Frozen) {
    let [key, range_end] = ["\0", "~"].map(|key| BASE64_STANDARD.encode(key));
    let listing = root.call("kv/range", json!({"key": key, "range_end": range_end})).ok();
    assert_eq!(listing["header"]["cluster_id"], frozen.expected["cluster_id"]);
    assert_same("keys", listing["kvs"].as_array().unwrap(), frozen.list("keys"));
    for item in frozen.list("keys").iter().filter(|item| item.get("lease").is_some()) {
        let lease = root.call("lease/timetolive", json!({"ID": item["lease"], "keys": true})).ok();
        assert_eq!(number(&lease["grantedTTL"]), CENTURY_SECONDS);
        assert_eq!(lease["keys"], json!([item["key"]]));
    }

    let counter = &root.get("counter").ok()["kvs"][0];
    let first = root.call("kv/range", json!({"key": counter["key"], "revision": counter["create_revision"]}));
    assert_eq!(first.ok()["kvs"][0]["value"], BASE64_STANDARD.encode("0"), "the history is kept");
}

/// The user NAME-user has the password NAME, and may read the keys under NAME/.
fn check_users(port: u16, frozen: &Frozen) {
    let refusal = Client { port, session: None }.get("overwritten");
    assert_eq!(refusal.json()["message"], "etcdserver: user name is empty");

    let check_rights = |client: Client, name: &str| {
        let statuses = [&format!("{name}/text"), "overwritten"].map(|key| client.get(key).status);
        assert_eq!(statuses, [200, 403], "{name}");
    };
    for name in frozen.list("users").iter().filter_map(|user| user.as_str()?.strip_suffix("-user")) {
        check_rights(Client::sign_in(port, &format!("{name}-user"), name), name);
    }
    for (name, session) in frozen.expected["sessions"].as_object().unwrap() {
        let client = Client { port, session: session.as_str().map(str::to_owned) };
        // The sessions of release 0.5.0 end when the cluster version rises. This error lets etcd's clients sign in again.
        match frozen.release.as_str() {
            "0.5.0" => {
                assert_eq!(client.get("overwritten").json()["message"], "etcdserver: invalid auth token")
            }
            _ => check_rights(client, name),
        }
    }
}

/// JWTs name this revision, so another number would outdate all of them. The data of releases before 0.8.0 does not record it.
fn check_auth_revision(root: &Client, frozen: &Frozen) {
    if let Some(revision) = frozen.expected.get("auth_revision") {
        assert_eq!(root.call("auth/status", json!({})).ok()["authRevision"], *revision);
    }
}

fn check_running_members(cluster: &Cluster, frozen: &Frozen) {
    for node in cluster.running() {
        let root = Client::sign_in(cluster.etcd_port(node), "root", "root");
        check_keys(&root, frozen);
        check_users(root.port, frozen);
        check_auth_revision(&root, frozen);
        let members = root.call("cluster/member/list", json!({})).ok();
        assert_same("members", members["members"].as_array().unwrap(), frozen.list("members"));
    }
}

fn opens_and_keeps_new_writes(frozen: &Frozen) {
    let mut cluster = frozen.prepare();
    frozen.unpack(&cluster.dir());
    let voters = cluster.nodes.iter().filter(|node| node.data.exists()).count();
    for node in cluster.nodes.iter().filter(|node| wal_dir(&node.data).is_some()) {
        make_link_absolute(&node.data);
    }

    // Only a majority starts, with the killed member. So the name and the URLs of the absent one must come from the data.
    let majority: Vec<usize> = (voters / 2..voters).collect();
    for node in &majority {
        start(&mut cluster, *node, frozen);
    }
    check_running_members(&cluster, frozen);
    let root = Client::sign_in(cluster.etcd_port(majority[0]), "root", "root");
    let written = root.call("kv/put", json!({"key": BASE64_STANDARD.encode("~new")})).ok();
    let revision = &written["header"]["revision"];
    assert!(number(revision) > number(&frozen.expected["revision"]));

    cluster.kill9_all(&majority);
    for node in 0..voters {
        start(&mut cluster, node, frozen);
    }
    check_running_members(&cluster, frozen);
    let root = Client::sign_in(cluster.etcd_port(0), "root", "root");
    assert_eq!(root.get("~new").ok()["kvs"][0]["mod_revision"], *revision);
}

/// etcd's own files in the directory that was taken over lack most of the keys, so a second conversion would be noticed.
#[test]
fn founded_and_taken_over_directories_of_each_release_open() {
    let _lock = lock_peer_urls();
    for release in releases_since("0.5.0") {
        for name in ["etcd-founded", "etcd-taken-over"] {
            opens_and_keeps_new_writes(&Frozen::of(release, name));
        }
    }
}

#[test]
fn directories_of_each_release_open_with_their_logs_in_wal_dir() {
    let _lock = lock_peer_urls();
    for release in releases_since("0.6.0") {
        opens_and_keeps_new_writes(&Frozen::of(release, "etcd-wal-dir"));
    }
}
