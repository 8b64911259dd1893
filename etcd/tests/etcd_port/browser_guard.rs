//! The gateway accepts the same names and origins as the HTTP port.

use hyper::StatusCode;
use serde_json::json;
use tonic::body::Body;
use vaultdb_kv::Grants;

use crate::client::{Client, A};
use crate::server::run;

async fn can_read(client: &Client) -> bool {
    client.gateway("kv/range", &json!({ "key": A })).await.get("header").is_some()
}

#[test]
fn other_names_and_origins_are_refused_except_by_probes() {
    run(
        |_| (),
        async |server| {
            let mut client = Client::connect(server).await;
            assert!(!can_read(&client.with("origin", "http://localhost:3000")).await);
            for (host, expected) in
                [("localhost", true), ("kv", false), ("printer.local", false), ("lb.example.com", false)]
            {
                client.host = host;
                assert_eq!(can_read(&client).await, expected, "{host}");
                // It is past the guard, but probes take only GET.
                let probe = client.post("/health", Body::empty()).await;
                assert_eq!(probe.status(), StatusCode::METHOD_NOT_ALLOWED, "{host}");
            }
        },
    );
}

#[test]
fn a_secure_node_accepts_any_name() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let token = server.token("app", Grants { admin: true, ..Grants::default() });
            let mut client = Client::connect(server).await.with("authorization", &token);
            client.host = "lb.example.com";
            assert!(can_read(&client).await);
        },
    );
}
