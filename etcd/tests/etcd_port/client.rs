//! One HTTP/2 connection, for gRPC and for the gateway. Messages are written in their JSON form.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::channel::mpsc::{unbounded, UnboundedSender};
use futures::future::{BoxFuture, FutureExt};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use serde_json::{from_value, json, Value};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::Service;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use vaultdb_etcd::proto::etcdserverpb::*;
use vaultdb_etcd::proto::v3electionpb::{LeaderRequest, LeaderResponse, ResignRequest};
use vaultdb_etcd::proto::v3lockpb::{LockRequest, UnlockRequest};

use crate::server::Server;

/// The keys "a", "b" and "c" in Base64, and the end of all ranges.
pub const A: &str = "YQ==";
pub const B: &str = "Yg==";
pub const C: &str = "Yw==";
pub const END: &str = "AA==";

#[derive(Clone)]
pub struct Client {
    sender: SendRequest<Body>,
    headers: HeaderMap,
    pub host: &'static str,
}

impl Service<Request<Body>> for Client {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Response<Incoming>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        *request.uri_mut() = format!("http://{}{}", self.host, request.uri()).parse().unwrap();
        request.headers_mut().extend(self.headers.clone());
        self.sender.send_request(request).boxed()
    }
}

impl Client {
    pub async fn connect(server: &Server) -> Self {
        Self::connect_with(server, server.tls.clone()).await
    }

    pub async fn connect_with(server: &Server, tls: Option<Arc<ClientConfig>>) -> Self {
        let stream = TcpStream::connect(server.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let Some(tls) = tls else { return Self::on(stream).await };
        let stream = TlsConnector::from(tls).connect("localhost".try_into().unwrap(), stream).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        Self::on(stream).await
    }

    async fn on(io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        let mut builder = Builder::new(TokioExecutor::new());
        let (sender, connection) =
            builder.initial_stream_window_size(64 << 10).handshake(TokioIo::new(io)).await.unwrap();
        tokio::spawn(connection);
        Self { sender, headers: HeaderMap::new(), host: "localhost" }
    }

    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.insert(name, value.parse().unwrap());
        client
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Leaves the body of the answer unread.
    pub async fn post(&self, path: &str, body: Body) -> Response<Incoming> {
        self.clone().call(Request::post(path).body(body).unwrap()).await.unwrap()
    }

    /// The first message of the answer.
    pub async fn gateway(&self, path: &str, request: &Value) -> Value {
        let answer = self.post(&format!("/v3/{path}"), Body::new(request.to_string())).await;
        let message = answer.into_body().frame().await.unwrap().unwrap().into_data().unwrap();
        serde_json::from_slice(&message).unwrap()
    }

    pub async fn unary<R: prost::Message + Default + 'static>(
        &self,
        method: &str,
        request: impl prost::Message + 'static,
    ) -> Result<R, Status> {
        let path = path(method);
        let answer =
            Grpc::new(self.clone()).unary(tonic::Request::new(request), path, ProstCodec::default()).await;
        answer.map(tonic::Response::into_inner)
    }

    pub async fn stream<M: prost::Message + 'static, R: prost::Message + Default + 'static>(
        &self,
        method: &str,
        requests: Vec<M>,
    ) -> Result<Streaming<R>, Status> {
        let requests = tonic::Request::new(futures::stream::iter(requests));
        Ok(Grpc::new(self.clone())
            .streaming(requests, path(method), ProstCodec::default())
            .await?
            .into_inner())
    }

    /// The text of the error; empty after a success.
    pub async fn error(&self, method: &str, request: &Value) -> String {
        let outcome: Result<(), Status> = match method {
            "KV/Range" | "KV/RangeStream" => self.unary(method, message::<RangeRequest>(request)).await,
            "KV/Put" => self.unary(method, message::<PutRequest>(request)).await,
            "KV/DeleteRange" => self.unary(method, message::<DeleteRangeRequest>(request)).await,
            "KV/Txn" => self.unary(method, message::<TxnRequest>(request)).await,
            "Auth/Authenticate" => self.unary(method, message::<AuthenticateRequest>(request)).await,
            // Those in one line begin with the same fields.
            "Lease/LeaseRevoke" | "Lease/LeaseKeepAlive" | "Lease/LeaseTimeToLive" => {
                self.unary(method, message::<LeaseRevokeRequest>(request)).await
            }
            "Lock/Lock" | "Election/Campaign" | "Election/Leader" => {
                self.unary(method, message::<LockRequest>(request)).await
            }
            "Election/Proclaim" | "Election/Resign" => {
                self.unary(method, message::<ResignRequest>(request)).await
            }
            "Lock/Unlock" => self.unary(method, message::<UnlockRequest>(request)).await,
            "Election/Observe" => {
                self.stream::<LeaderRequest, LeaderResponse>(method, vec![message(request)]).await.map(drop)
            }
            "Maintenance/Snapshot" => self.stream::<(), ()>(method, vec![()]).await.map(drop),
            "Watch/Watch" => match self.watch().await {
                Ok(mut stream) => return stream.ask(request.clone()).await.cancel_reason,
                Err(status) => Err(status),
            },
            _ => self.unary(method, ()).await,
        };
        outcome.err().map(|status| status.message().to_owned()).unwrap_or_default()
    }

    pub async fn watch(&self) -> Result<WatchStream, Status> {
        let (requests, sent) = unbounded();
        let path = "/etcdserverpb.Watch/Watch".parse().unwrap();
        let answer =
            Grpc::new(self.clone()).streaming(tonic::Request::new(sent), path, ProstCodec::default()).await?;
        Ok(WatchStream { requests, answers: answer.into_inner() })
    }
}

fn path(method: &str) -> hyper::http::uri::PathAndQuery {
    let package = match method.split('/').next() {
        Some("Lock") => "v3lockpb",
        Some("Election") => "v3electionpb",
        Some("Following") => "vaultdb",
        _ => "etcdserverpb",
    };
    format!("/{package}.{method}").parse().unwrap()
}

fn message<T: DeserializeOwned>(json: &Value) -> T {
    from_value(json.clone()).unwrap()
}

pub struct WatchStream {
    requests: UnboundedSender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl WatchStream {
    pub fn send(&self, request: Value) {
        self.requests.unbounded_send(message(&request)).unwrap();
    }

    pub async fn next(&mut self) -> WatchResponse {
        self.answers.message().await.unwrap().unwrap()
    }

    pub async fn ask(&mut self, request: Value) -> WatchResponse {
        self.send(request);
        self.next().await
    }

    /// Returns the id of the watch.
    pub async fn create(&mut self, request: Value) -> i64 {
        let answer = self.ask(json!({ "create_request": request })).await;
        assert!(answer.created && !answer.canceled, "{answer:?}");
        answer.watch_id
    }

    pub async fn error(&mut self) -> String {
        self.answers.message().await.unwrap_err().message().to_owned()
    }
}
