//! A client that runs for long outlives its token, its session, its cursors and its cluster.

use std::fs;
use std::time::Duration;

use vaultdb_client::tls::trust_authority;
use vaultdb_client::{Credentials, Listing, Options, WatchOptions, WriteError};

use crate::support::commands::{client, fails, input, output_of, succeeds, Running};
use crate::support::{eventually, Cluster, Plan};

fn connect(cluster: &Cluster) -> vaultdb_client::Cluster {
    let tls = fs::read(cluster.nodes[0].data.join("ca.pem")).ok().map(|pem| trust_authority(&pem).unwrap());
    let options = Options {
        credentials: Credentials { tls, bearer: None },
        timeout: Duration::from_secs(60),
        consistency: None,
    };
    vaultdb_client::Cluster::new(cluster.ports().iter().map(|port| format!("localhost:{port}")), options)
        .unwrap()
}

#[tokio::test(flavor = "current_thread")]
async fn a_watch_goes_on_with_a_renewed_token_and_with_a_new_session() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let file = cluster.dir().join("token");
    let issue = || fs::write(&file, output_of(&cluster, "token create app --read app/")).unwrap();
    let set_password = |action| succeeds(client(&cluster, &["user", action, "ada"]).stdin(input("secret")));
    issue();
    set_password("add");
    output_of(&cluster, "user grant ada root");
    let clients =
        [connect(&cluster).with_token_file(&file), connect(&cluster).with_password("ada", "secret")];
    let mut watches = Vec::new();
    for db in &clients {
        watches.push(db.watch("app/", WatchOptions::default()).await.unwrap());
    }
    output_of(&cluster, "token revoke app");
    issue();
    set_password("passwd");
    let revision = cluster.must_put(0, "app/a", "");
    for watch in &mut watches {
        assert_eq!(watch.next().await.unwrap()[0].revision, revision);
    }
    let wrong = connect(&cluster).with_password("ada", "wrong").put("a", "").await;
    assert!(
        matches!(&wrong, Err(WriteError::NotApplied(cause)) if cause.code() == Some("unauthenticated")),
        "{wrong:?}"
    );
}

#[tokio::test]
async fn a_sign_in_takes_the_password_of_the_file_or_the_last_that_worked() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let file = cluster.dir().join("password");
    let db = connect(&cluster).with_password_file("ada", "first", &file);
    for (action, password, in_file) in [
        ("add", "first", Some("first\n")),
        ("passwd", "second", Some("second\r\n")),
        ("passwd", "second", Some("third\n")),
        ("passwd", "second", None),
    ] {
        in_file.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text)).unwrap();
        succeeds(client(&cluster, &["user", action, "ada"]).stdin(input(password)));
        output_of(&cluster, "user grant ada root");
        db.put("a", "").await.unwrap();
    }
}

#[test]
fn a_waiter_for_a_lock_outlives_its_first_token() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let file = cluster.dir().join("token");
    let issue = || fs::write(&file, output_of(&cluster, "token create app --write l/")).unwrap();
    let contenders = |count| {
        eventually("the queue has changed", Duration::from_secs(60), || {
            let keys = output_of(&cluster, "ls l/");
            (keys.lines().count() == count).then_some(()).ok_or(keys)
        })
    };
    issue();
    cluster.must_put(0, "l/a/holder", "");
    let mut waiter = Running::start(client(
        &cluster,
        &["lock", "l/a", "--token-file", file.to_str().unwrap(), "--", "true"],
    ));
    contenders(2);
    // Only a request that has waited for a while shows that its token was right.
    std::thread::sleep(Duration::from_secs(1));
    output_of(&cluster, "token revoke app");
    contenders(1);
    issue();
    output_of(&cluster, "del l/a/holder");
    assert_eq!(waiter.exit_code(), Some(0));
}

#[test]
fn a_program_outlives_credentials_that_are_renewed_late() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let dir = &cluster.dir();
    let issue = || {
        let mut create =
            client(&cluster, &["token", "create", "app", "--read", "app/", "--certificate", "new"]);
        assert!(create.current_dir(dir).output().unwrap().status.success());
        for name in ["cert.pem", "key.pem"] {
            fs::rename(dir.join("new").join(name), dir.join(name)).unwrap();
        }
        fs::remove_dir_all(dir.join("new")).unwrap();
        fs::write(dir.join("token"), output_of(&cluster, "token create file --read app/")).unwrap();
    };
    let run = |flags: &str| {
        let mut command = client(&cluster, &["run", "app/", "--restart"]);
        command.args(flags.split(' ')).args(["--", "sh", "-c", "echo $N; exec sleep 600"]);
        command.env_remove("VAULTDB_TOKEN").env_remove("N").current_dir(dir);
        command
    };
    issue();
    cluster.must_put(0, "app/N", "1");
    let kinds = ["--token-file token", "--client-cert cert.pem --client-key key.pem"];
    let programs = kinds.map(|flags| {
        let mut command = run(flags);
        command.stderr(fs::File::create(dir.join(flags)).unwrap());
        Running::start(command)
    });
    assert_eq!(programs.each_ref().map(Running::line), ["1", "1"]);
    for name in ["app", "file"] {
        output_of(&cluster, &format!("token revoke {name}"));
    }
    for flags in kinds {
        // Credentials that have never worked are not waited for.
        fails(&mut run(flags), 1, &["401"]);
        eventually("the command waits", Duration::from_secs(60), || {
            let said = fs::read_to_string(dir.join(flags)).unwrap();
            said.contains("waiting for new credentials").then_some(()).ok_or(said)
        });
    }
    issue();
    cluster.must_put(0, "app/N", "2");
    assert_eq!(programs.each_ref().map(Running::line), ["2", "2"]);
}

#[test]
fn a_program_is_stopped_if_its_revoked_token_is_not_renewed() {
    let cluster = Cluster::start_plan(&Plan { secure: true, ..Plan::nodes(1) });
    let [token, errors] = ["token", "errors"].map(|name| cluster.dir().join(name));
    fs::write(&token, output_of(&cluster, "token create app --read app/")).unwrap();
    cluster.must_put(0, "app/N", "1");
    let script = "trap 'echo stopped; exit' TERM; echo started; sleep 600 & wait";
    let mut command = client(&cluster, &["run", "app/", "--restart", "--token-file"]);
    command.arg(&token).args(["--", "sh", "-c", script]).env("VAULT_FAILPOINT", "renewal-wait-ms:0");
    command.stderr(fs::File::create(&errors).unwrap());
    let mut run = Running::start(command);
    assert_eq!(run.line(), "started");
    output_of(&cluster, "token revoke app");
    assert_eq!(run.line(), "stopped");
    assert_eq!(run.exit_code(), Some(1));
    assert!(fs::read_to_string(errors).unwrap().contains("no new credentials"));
}

async fn rest_of(mut listing: Listing) -> Result<usize, Option<String>> {
    let mut count = 0;
    while let Some(page) = listing.next_page().await.map_err(|error| error.code().map(Into::into))? {
        count += page.len();
    }
    Ok(count)
}

#[tokio::test]
async fn a_listing_outlives_its_node_but_not_its_revision() {
    let mut cluster = Cluster::start(3);
    let keys: String = (0..2_500).map(|number| format!("a/{number}/x=v\na/{number}/y=v\n")).collect();
    succeeds(client(&cluster, &["import", "--format", "env"]).stdin(input(keys)));
    let db = connect(&cluster);
    let listings = [db.list("a/").await, db.list_folder("a/", "/").await, db.search("x", "a/", false).await];
    let late = db.list_keys("a/").await.unwrap();
    let revision = db.delete_prefix("a/").await.unwrap().revision;
    cluster.kill9(0);
    for (listing, count) in listings.into_iter().zip([5_000, 2_500, 2_500]) {
        assert_eq!(rest_of(listing.unwrap()).await, Ok(count));
    }
    db.compact(revision).await.unwrap();
    // A later page is a stale read, so a follower serves it until it has applied the compaction.
    cluster.wait_converged();
    assert_eq!(rest_of(late).await, Err(Some("compacted".into())));
}

#[tokio::test]
async fn a_listing_returns_to_its_view_if_no_other_node_has_its_revision() {
    let mut cluster = Cluster::start(3);
    let keys: String = (0..2_500).map(|number| format!("a/{number}=v\n")).collect();
    succeeds(client(&cluster, &["import", "--format", "env"]).stdin(input(keys)));
    let db = connect(&cluster);
    let listing = db.list("a/").await.unwrap();
    // The client goes on to another node, and stays there.
    cluster.pause(0);
    db.compact(db.delete_prefix("a/").await.unwrap().revision).await.unwrap();
    cluster.resume(0);
    assert_eq!(rest_of(listing).await, Ok(2_500));
}

#[tokio::test]
async fn a_watch_notices_a_new_cluster_whether_that_has_fewer_revisions_or_more() {
    let mut cluster = Cluster::start(1);
    let db = connect(&cluster);
    let early = db.watch("", WatchOptions::default()).await.unwrap();
    for _ in 0..9 {
        cluster.must_put(0, "a", "");
    }
    let late = db.watch("b", WatchOptions::default()).await.unwrap();
    cluster.kill9(0);
    cluster.wipe(0);
    cluster.restart(0);
    cluster.wait_formed();
    for _ in 0..3 {
        cluster.must_put(0, "b", "");
    }
    for mut watch in [early, late] {
        let error = loop {
            match watch.next().await {
                Ok(events) => assert_eq!(events[0].key, "a"),
                Err(error) => break error,
            }
        };
        assert_eq!(error.code(), Some("compacted"), "{error}");
    }
}
