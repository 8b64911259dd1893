//! The version, the health checks and the metrics.

use http_body_util::BodyExt;
use hyper::Request;
use serde_json::json;
use tokio::task::yield_now;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::Service;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use vaultdb_etcd::proto::etcdserverpb::StatusResponse;
use vaultdb_etcd::proto::health::health_check_response::ServingStatus;
use vaultdb_etcd::proto::health::{HealthCheckRequest, HealthCheckResponse};
use vaultdb_kv::Grants;

use crate::client::{Client, A};
use crate::server::{run, until};

async fn get(client: &Client, path: &str) -> (u16, String) {
    let answer = client.clone().call(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
    let (status, body) = (answer.status().as_u16(), answer.into_body().collect().await.unwrap());
    (status, String::from_utf8(body.to_bytes().into()).unwrap())
}

async fn health(
    client: &Client,
    method: &str,
    service: &str,
) -> Result<Streaming<HealthCheckResponse>, Status> {
    let request = tonic::Request::new(HealthCheckRequest { service: service.into() });
    let path = format!("/grpc.health.v1.Health/{method}").parse().unwrap();
    Ok(Grpc::new(client.clone()).server_streaming(request, path, ProstCodec::default()).await?.into_inner())
}

async fn next_status(answers: &mut Streaming<HealthCheckResponse>) -> ServingStatus {
    answers.message().await.unwrap().unwrap().status()
}

async fn metric(client: &Client, series: &str) -> u64 {
    let (_, page) = get(client, "/metrics").await;
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in {page}")).parse().unwrap()
}

#[test]
fn the_version_is_one_that_kubeadm_and_the_go_client_accept() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            let status: StatusResponse = client.unary("Maintenance/Status", ()).await.unwrap();
            assert!(status.version.starts_with("3.6."), "{}", status.version);
            let versions =
                json!({ "etcdserver": status.version, "etcdcluster": "3.5.0", "storage": "3.5.0" });
            assert_eq!(get(&client, "/version").await, (200, versions.to_string()));
        },
    );
}

#[test]
fn counters_have_the_names_of_etcd_and_an_empty_store_has_a_hash() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            for path in ["maintenance/hash", "maintenance/hashkv"] {
                assert_eq!(client.gateway(path, &json!({})).await["hash"], 1);
            }
            let mut stream = client.watch().await.unwrap();
            stream.create(json!({ "key": "YQ==" })).await;
            server.fake.set(|behavior| (behavior.store.sets, behavior.store.deletes) = (7, 5));
            for (series, value) in [
                ("etcd_mvcc_put_total", 7),
                ("etcd_mvcc_delete_total", 5),
                ("etcd_debugging_mvcc_watcher_total", 1),
                (r#"etcd_server_client_requests_total{client_api_version="unknown",type="unary"}"#, 2),
                (r#"etcd_server_client_requests_total{client_api_version="unknown",type="stream"}"#, 1),
                (r#"etcd_cluster_version{cluster_version="3.5"}"#, 1),
            ] {
                assert_eq!(metric(&client, series).await, value, "{series}");
            }
        },
    );
}

#[test]
fn probes_need_no_token_and_answer_like_those_of_etcd() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let client = Client::connect(server).await;
            for (path, expected) in [
                ("/livez", "ok\n"),
                ("/livez?verbose", "[+]serializable_read ok\nok\n"),
                ("/livez?exclude=NOSPACE&serializable=true", "ok\n"),
                ("/livez?exclude=serializable_read&verbose=1", "ok\n"),
                ("/readyz", "ok\n"),
                ("/readyz/non_learner?verbose", "[+]non_learner ok\nok\n"),
            ] {
                assert_eq!(get(&client, path).await, (200, expected.into()), "{path}");
            }
            for path in ["/readyz/", "/readyzz", "/readyz/unknown", "/livez/linearizable_read"] {
                assert_eq!(get(&client, path).await.0, 404, "{path}");
            }
            assert_eq!(client.post("/readyz", Body::empty()).await.status(), 405);
        },
    );
}

#[test]
fn each_check_fails_for_its_own_cause() {
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            server.fake.set(|behavior| behavior.reads_hang = true);
            let (status, lines) = get(&client, "/readyz").await;
            let failed: Vec<_> = lines.lines().filter_map(|line| line.strip_prefix("[-]")).collect();
            assert!(status == 503 && lines.contains("[+]serializable_read ok\n"), "{lines}");
            assert!(
                matches!(failed[..], [line] if line.starts_with("linearizable_read failed: ")),
                "{lines}"
            );
            for path in ["/livez", "/readyz?exclude=a&exclude=linearizable_read", "/readyz/serializable_read"]
            {
                assert_eq!(get(&client, path).await, (200, "ok\n".into()), "{path}");
            }
            server.fake.set(|behavior| behavior.integrity.corruption = Some("a segment is corrupt".into()));
            let corrupt = "[-]data_corruption failed: alarm activated: CORRUPT\n\n";
            assert_eq!(get(&client, "/readyz/data_corruption").await, (503, corrupt.into()));
            server.fake.set(|behavior| behavior.store_fails = true);
            assert_eq!(get(&client, "/livez").await.0, 503);
        },
    );
}

#[test]
fn the_health_service_needs_no_token_and_announces_a_stop() {
    run(
        |plan| plan.secure = true,
        async |server| {
            let client = Client::connect(server).await;
            assert_eq!(
                next_status(&mut health(&client, "Check", "").await.unwrap()).await,
                ServingStatus::Serving
            );
            assert_eq!(health(&client, "Check", "other").await.unwrap_err().code(), Code::NotFound);
            let mut other = health(&client, "Watch", "other").await.unwrap();
            assert_eq!(next_status(&mut other).await, ServingStatus::ServiceUnknown);
            let mut watches = Vec::new();
            for _ in 1..16 {
                watches.push(health(&client, "Watch", "").await.unwrap());
            }
            assert_eq!(health(&client, "Watch", "").await.unwrap_err().code(), Code::ResourceExhausted);
            assert_eq!(next_status(&mut watches[0]).await, ServingStatus::Serving);
            server.etcd.stop(true).await;
            assert_eq!(next_status(&mut watches[0]).await, ServingStatus::NotServing);
            assert_eq!(watches[0].message().await.unwrap_err().code(), Code::Unavailable);
        },
    );
}

#[test]
fn metrics_need_a_monitor_or_an_operator_unless_they_are_public() {
    for is_public in [false, true] {
        run(
            |plan| (plan.secure, plan.options.port.metrics_public) = (true, is_public),
            async |server| {
                let client = Client::connect(server).await;
                let reader = server.token("reader", Grants::default());
                let operator = server.token("operator", Grants { operator: true, ..Grants::default() });
                let monitor = server.token("monitor", Grants { monitor: true, ..Grants::default() });
                for (token, status) in
                    [("", 401), ("unknown", 401), (&reader, 403), (&monitor, 200), (&operator, 200)]
                {
                    let client = client.with("authorization", &format!("Bearer {token}"));
                    let (found, text) = get(&client, "/metrics").await;
                    assert_eq!(found, if is_public { 200 } else { status }, "{text}");
                    assert_eq!(text.contains("\netcd_server_has_leader 1\n"), found == 200, "{text}");
                }
                until(|| is_public || server.audit_log().matches(r#""route":"/metrics""#).count() == 3).await;
            },
        );
    }
}

/// etcd's dashboard shows the difference between the two counters as the number of open streams.
#[test]
fn a_stream_counts_as_one_call_that_ends_with_it() {
    const WATCH: &str = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    const PUT: &str = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    run(
        |_| (),
        async |server| {
            let client = Client::connect(server).await;
            let handled = async |code: &str, labels: &str| {
                metric(&client, &format!(r#"grpc_server_handled_total{{grpc_code="{code}",{labels}}}"#)).await
            };
            let mut watch = client.watch().await.unwrap();
            watch.create(json!({ "key": A })).await;
            watch.create(json!({ "key": A })).await;
            assert_eq!(metric(&client, &format!("grpc_server_started_total{{{WATCH}}}")).await, 1);
            assert_eq!([handled("OK", WATCH).await, handled("Canceled", WATCH).await], [0, 0]);
            drop(watch);
            while handled("Canceled", WATCH).await == 0 {
                yield_now().await;
            }
            assert_eq!(client.error("KV/Put", &json!({ "key": A, "value": "YWFh".repeat(1_000) })).await, "");
            assert_ne!(client.error("KV/Put", &json!({})).await, "");
            assert_eq!([handled("OK", PUT).await, handled("InvalidArgument", PUT).await], [1, 1]);
            assert_eq!(metric(&client, &format!("grpc_server_handling_seconds_count{{{PUT}}}")).await, 2);
            assert_eq!(client.error("KV/Range", &json!({ "key": A })).await, "");
            for direction in ["sent", "received"] {
                let bytes =
                    metric(&client, &format!("etcd_network_client_grpc_{direction}_bytes_total")).await;
                assert!((3_000..3_300).contains(&bytes), "{direction}: {bytes}");
            }
        },
    );
}
