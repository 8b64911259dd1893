//! Signing in with a client certificate.

use std::time::{Duration, SystemTime};

use serde_json::json;
use vaultdb_edge::CertificateRules;
use vaultdb_kit::client_certificates::{add_user, delete_user, ClientCa, Identity};
use vaultdb_kv::ClientCertGrants::{self, Admin, All, Operator, User};

use crate::access::{error_if_allowed, errors, grants, requests, DENIED};
use crate::client::{Client, A};
use crate::server::{run, until, Server, SOON};

fn run_with(level: ClientCertGrants, rate_limit: Option<u32>, test: impl AsyncFnOnce(&Server, &ClientCa)) {
    let authority = ClientCa::default();
    let rules = CertificateRules::optional(authority.trust.clone(), level);
    run(
        |plan| (plan.secure, plan.certificates, plan.rate_limit) = (true, Some(rules), rate_limit),
        async |server| test(server, &authority).await,
    );
}

async fn connect(server: &Server, identity: &Identity) -> Client {
    Client::connect_with(server, server.tls.as_deref().map(|tls| identity.shown_by(tls))).await
}

async fn read(client: &Client) -> String {
    client.error("KV/Range", &json!({ "key": A })).await
}

#[test]
fn no_method_takes_a_certificate_that_stands_for_nobody() {
    for level in [User, All] {
        run_with(level, None, async |server, authority| {
            add_user(&server.fake, "app", "a", "b");
            add_user(&server.fake, "deleted", "a", "b");
            delete_user(&server.fake, "deleted");
            let mut refused = authority.unusable("app");
            if level == User {
                refused.extend(
                    ["unknown", "deleted"].map(|name| (authority.issue(name), "--client-cert-grants all")),
                );
            }
            let mut clients = vec![(Client::connect(server).await, "etcdserver: user name is empty")];
            for (identity, words) in refused {
                clients.push((connect(server, &identity).await, words));
            }
            let token = server.token("reader", grants("read"));
            for (client, words) in clients {
                for (method, path, request, _) in requests() {
                    for error in errors(server, &client, "", (method, path, &request)).await {
                        assert!(error.contains(words), "{words}: {method}: {error}");
                    }
                }
                assert_eq!(read(&client.with("token", &token)).await, "", "a token wins: {words}");
            }
            assert_eq!(server.fake.commands_sent(), 0);
        });
    }
}

/// "write" is the token of that name in the table, "other" a user with a role for another range.
#[test]
fn every_method_needs_the_grant_of_the_certificate() {
    let cases = [
        ("write", User),
        ("other", User),
        ("other", All),
        ("unknown", All),
        ("unknown", Operator),
        ("unknown", Admin),
    ];
    for (name, level) in cases {
        run_with(level, None, async |server, authority| {
            add_user(&server.fake, "other", "x", "y");
            server.token("write", grants("write"));
            let client = connect(server, &authority.issue(name)).await;
            for (method, path, request, allowed) in requests() {
                let is_about_keys = !["Cluster/", "Maintenance/", "Auth/", "Following/"]
                    .iter()
                    .any(|of| method.starts_with(of));
                let is_allowed = allowed.contains("nothing")
                    || (level >= All && is_about_keys)
                    || (level == Operator && allowed.contains("operator"))
                    || level == Admin
                    || (name == "write" && allowed.contains("write"))
                    || method == "Lease/LeaseGrant";
                // Each would wait until all nodes know of it.
                if level == Admin && error_if_allowed(method).ends_with("name not found") {
                    continue;
                }
                for error in errors(server, &client, "", (method, path, &request)).await {
                    let expected = if is_allowed { error_if_allowed(method) } else { DENIED };
                    assert_eq!(error, expected, "{name}, {level:?}: {method} {request}");
                }
            }
        });
    }
}

#[test]
fn open_connections_and_watches_lose_their_access() {
    for level in [User, All] {
        run_with(level, None, async |server, authority| {
            add_user(&server.fake, "app", "a", "b");
            let client = connect(server, &authority.issue("app")).await;
            let mut stream = client.watch().await.unwrap();
            stream.create(json!({ "key": A })).await;
            delete_user(&server.fake, "app");
            if level == All {
                assert_eq!(read(&client).await, "", "users do not matter");
                authority.replace_by(&ClientCa::default());
            }
            assert!(read(&client).await.starts_with("vaultdb: the client certificate "));
            let ending =
                if level == User { "sign in and watch again" } else { "etcdserver: invalid auth token" };
            assert!(stream.error().await.ends_with(ending));
        });
    }
}

/// kube-apiserver reads its renewed files only when it connects.
#[test]
fn a_connection_is_closed_before_its_certificate_expires() {
    let authority = ClientCa::default();
    let rules = Some(CertificateRules::optional(authority.trust.clone(), All));
    run(
        |plan| (plan.secure, plan.certificates, plan.options.port.stall_timeout) = (true, rules, SOON),
        async |server| {
            let end = SystemTime::now() + Duration::from_secs(59);
            let ending = authority.issue_with("app", |params| params.not_after = end.into());
            let kept = [
                connect(server, &authority.issue("app")).await,
                connect(server, &ending).await.with("token", &server.token("reader", grants("read"))),
            ];
            for client in &kept {
                assert_eq!(read(client).await, "");
            }
            // Twice, so that the others have been looked at, too.
            for _ in 0..2 {
                let client = connect(server, &ending).await;
                assert_eq!(read(&client).await, "");
                until(|| client.is_closed()).await;
            }
            assert!(SystemTime::now() < end && !kept.iter().any(Client::is_closed));
        },
    );
}

#[test]
fn each_name_has_a_rate_limit_and_is_in_the_audit_log() {
    run_with(All, Some(1), async |server, authority| {
        let busy = connect(server, &authority.issue("busy")).await;
        while read(&busy).await != "etcdserver: too many requests" {}
        let other = connect(server, &authority.issue("other")).await;
        assert_eq!(other.error("KV/Put", &json!({ "key": A })).await, "");
        until(|| server.audit_log().contains(r#""who":"certificate other""#)).await;
    });
}
