//! The lease of a user belongs to everybody who may write all its keys. That of a token belongs to the token.

use serde_json::{json, Value};
use vaultdb_kv::users::{Rights, UserChange};
use vaultdb_kv::{Command, Grants, Key, LeaseChoice, LeaseId, LeaseTerms, Ttl, Write};

use crate::access::DENIED;
use crate::client::{Client, A, B};
use crate::server::{run, Server};
use crate::users::{admin, grant, user};

/// Creates the lease 1 anew, with the key "a/0".
fn lease_of(server: &Server, owner: &str) {
    let id = LeaseId::new(1).unwrap();
    server.fake.commit(Command::RevokeLease { id });
    let lease = LeaseChoice::New(LeaseTerms { id, ttl: Ttl::MIN, owner: Some(owner.into()) });
    let pairs = vec![(Key::new("a/0").unwrap(), "".into())];
    server.fake.commit(Command::from(Write::SetLeased { pairs, lease }));
}

/// All ways to attach this key, or a key with its prefix, to the lease 1.
fn attachments(key: &str) -> [(&'static str, Value); 4] {
    let put = json!({ "key": key, "lease": 1 });
    let nested = json!({ "failure": [{ "request_txn": { "success": [{ "request_put": put }] } }] });
    let lock = json!({ "name": if key == A { "YWE=" } else { key }, "lease": 1 });
    [("KV/Put", put), ("KV/Txn", nested), ("Lock/Lock", lock.clone()), ("Election/Campaign", lock)]
}

#[test]
fn the_keys_of_a_lease_say_who_may_use_it() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let (admin, client) = (admin(server).await, Client::connect(server).await);
            let owner =
                client.with("token", &user(server, &admin, "ada@example.com", Some(Rights::Read)).await);
            let colleague = client.with("token", &user(server, &admin, "bob", Some(Rights::ReadWrite)).await);
            let stranger = client.with("token", &user(server, &admin, "eve", None).await);
            grant(server, "eve", Rights::ReadWrite, "b", "c");
            let token = server.token("app", Grants { write: vec!["b".into()], ..Grants::default() });
            let token = client.with("token", &token);
            server.fake.change_users(UserChange::AddUser { name: "ada".into(), password: None });
            let lease = json!({ "ID": 1 });
            let uses = ["Lease/LeaseKeepAlive", "Lease/LeaseRevoke"].map(|method| (method, lease.clone()));

            // The owner of this lease is stored as a hash of its name.
            owner.gateway("lease/grant", &json!({ "ID": 2, "TTL": 60 })).await;
            assert_eq!(colleague.error("KV/Put", &json!({ "key": A, "lease": 2 })).await, "");
            assert_eq!(stranger.error("KV/Put", &json!({ "key": B, "lease": 2 })).await, DENIED);
            for (client, expected) in [(&owner, ""), (&colleague, ""), (&stranger, DENIED)] {
                assert_eq!(client.error("Lease/LeaseKeepAlive", &json!({ "ID": 2 })).await, expected);
            }

            for name in ["ada", LeaseTerms::SOURCE_OWNER] {
                for (client, key, expected) in
                    [(&colleague, A, ""), (&stranger, B, DENIED), (&token, B, DENIED)]
                {
                    for (method, request) in attachments(key).into_iter().chain(uses.clone()) {
                        lease_of(server, name);
                        assert_eq!(client.error(method, &request).await, expected, "{name}: {method}");
                    }
                }
                lease_of(server, name);
                let time = async |client: &Client, keys| {
                    client.gateway("lease/timetolive", &json!({ "ID": 1, "keys": keys })).await
                };
                assert_eq!(time(&stranger, false).await["grantedTTL"], "1");
                assert_eq!(time(&stranger, true).await["error"], DENIED);
                assert_eq!(time(&colleague, true).await["keys"], json!(["YS8w"]));
            }

            server.token("other", Grants::default());
            for (client, key) in [(&colleague, A), (&stranger, B), (&token, B)] {
                let attached = attachments(key).map(|request| (request, ""));
                for ((method, request), expected) in
                    attached.into_iter().chain(uses.clone().map(|request| (request, DENIED)))
                {
                    lease_of(server, "other");
                    assert_eq!(client.error(method, &request).await, expected, "{method}");
                }
            }
        },
    );
}
