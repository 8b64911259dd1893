//! A serializable read sees the writes that its node has acknowledged, and still works without a leader. Its term is
//! that of its data.

use serde_json::{json, Value};
use vaultdb_kit::fake_node::Reaction;
use vaultdb_kv::{Command, Key};

use crate::client::{Client, A};
use crate::server::{run, until, Server};

/// Writes the key through a node that does not apply the write.
async fn write_on_leader(server: &Server) -> Client {
    let client = Client::connect(server).await;
    server.fake.react(None, Reaction::CommitOnLeader);
    client.gateway("kv/put", &json!({ "key": A })).await;
    client
}

async fn read(client: &Client) -> Value {
    client.gateway("kv/range", &json!({ "key": A, "serializable": true })).await
}

#[test]
fn serializable_read_waits_for_an_acknowledged_write() {
    run(
        |_| (),
        async |server| {
            let client = write_on_leader(server).await;
            server.fake.hold_reads();
            let apply = async {
                until(|| server.fake.waiting_reads() == 1).await;
                server.fake.commit(Command::Set { pairs: vec![(Key::new("a").unwrap(), "".into())] });
                server.fake.read_permits.add_permits(1_000);
            };
            let (found, ()) = tokio::join!(read(&client), apply);
            assert_eq!(found["count"], "1");
        },
    );
}

#[test]
fn serializable_reads_give_up_once_on_a_write_that_never_arrives() {
    run(
        |_| (),
        async |server| {
            let client = write_on_leader(server).await;
            server.fake.set(|fake| fake.reads_hang = true);
            for _ in 0..3 {
                assert_eq!(read(&client).await["kvs"], Value::Null);
            }
            let reads = server.fake.reads.lock().unwrap();
            assert_eq!(reads.iter().filter(|(wanted, _)| wanted.min_revision.is_some()).count(), 1);
        },
    );
}

#[test]
fn a_member_that_has_applied_nothing_of_a_new_term_reports_the_old_one() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            server.fake.lead(Some(1));
            assert_eq!(read(&client).await["header"]["raft_term"], "1");
            let status = client.gateway("maintenance/status", &json!({})).await;
            assert_eq!(status["header"]["raft_term"], "1");
            assert_eq!(status["raftTerm"], "2");
        },
    );
}
