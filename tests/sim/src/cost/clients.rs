//! Clients of both ports. They check every answer, since a refusal would be cheap.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::{Buf, Bytes, BytesMut};
use futures::{stream, StreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;
use vaultdb_etcd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use vaultdb_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use vaultdb_etcd::proto::etcdserverpb::{
    request_op, Compare, PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};

const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);
/// The average size of the objects that Kubernetes writes.
const OBJECT: Bytes = Bytes::from_static(&[b'o'; 3_000]);
/// A flag for compression, and the length.
const GRPC_PREFIX_BYTES: usize = 5;

async fn connect(address: SocketAddr) -> TokioIo<TcpStream> {
    TokioIo::new(TcpStream::connect(address).await.expect("the node listens"))
}

pub struct Http(http1::SendRequest<Full<Bytes>>);

impl Http {
    pub async fn connect(address: SocketAddr) -> Self {
        let (sender, connection) = http1::handshake(connect(address).await).await.expect("a handshake");
        tokio::spawn(connection);
        Self(sender)
    }

    pub async fn put(&mut self, key: usize) {
        self.call(Method::PUT, key, VALUE).await;
    }

    pub async fn get(&mut self, key: usize) {
        assert_eq!(self.call(Method::GET, key, Bytes::new()).await, VALUE);
    }

    async fn call(&mut self, method: Method, key: usize, body: Bytes) -> Bytes {
        let request = Request::builder().method(method).uri(format!("/v1/kv/{key:016}"));
        let request = request.header("host", "localhost").body(Full::new(body)).expect("a valid request");
        self.0.ready().await.expect("an open connection");
        let (head, body) = self.0.send_request(request).await.expect("an answer").into_parts();
        let body = body.collect().await.expect("a whole answer").to_bytes();
        assert!(head.status.is_success(), "{}: {body:?}", head.status);
        body
    }
}

pub struct Grpc(http2::SendRequest<UnsyncBoxBody<Bytes, Infallible>>);

impl Grpc {
    pub async fn connect(address: SocketAddr) -> Self {
        let handshake = http2::handshake(TokioExecutor::new(), connect(address).await);
        let (sender, connection) = handshake.await.expect("a handshake");
        tokio::spawn(connection);
        Self(sender)
    }

    pub async fn put(&self, key: &str) {
        let put = PutRequest { key: key.to_owned().into(), value: VALUE, ..Default::default() };
        self.call("KV/Put", put).await.last::<PutResponse>().await;
    }

    /// Replaces the object that has this revision, and returns the new one.
    pub async fn update(&self, key: &str, revision: i64) -> i64 {
        let key = Bytes::from(key.to_owned());
        let put = PutRequest { key: key.clone(), value: OBJECT, ..Default::default() };
        let get = RangeRequest { key: key.clone(), ..Default::default() };
        let unchanged = Compare {
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            key,
            ..Default::default()
        };
        let txn = TxnRequest {
            compare: vec![unchanged],
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
        };
        let answer: TxnResponse = self.call("KV/Txn", txn).await.last().await;
        assert!(answer.succeeded);
        answer.header.expect("every answer has a header").revision
    }

    /// `prefix` ends with a slash.
    pub async fn watch(&self, prefix: &str, prev_kv: bool) -> Messages {
        let (key, range_end) = (prefix.to_owned().into(), prefix.replace('/', "0").into());
        let create = WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // Clients keep their side of the stream open.
        let frames = stream::iter([Ok(Frame::data(framed(request)))]).chain(stream::pending());
        let mut messages = self.send("Watch/Watch", StreamBody::new(frames).boxed_unsync()).await;
        assert!(messages.next::<WatchResponse>().await.created);
        messages
    }

    async fn call(&self, method: &str, request: impl Message) -> Messages {
        self.send(method, Full::new(framed(request)).boxed_unsync()).await
    }

    async fn send(&self, method: &str, body: UnsyncBoxBody<Bytes, Infallible>) -> Messages {
        let request = Request::post(format!("http://localhost/etcdserverpb.{method}"));
        let request = request.header("content-type", "application/grpc").body(body).expect("a valid request");
        let answer = self.0.clone().send_request(request).await.expect("an answer");
        Messages { body: answer.into_body(), unread: BytesMut::new() }
    }
}

fn framed(message: impl Message) -> Bytes {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat().into()
}

pub struct Messages {
    body: Incoming,
    unread: BytesMut,
}

impl Messages {
    /// Waits for this many events of a watch.
    pub async fn receive(&mut self, mut events: usize) {
        while events > 0 {
            events -= self.next::<WatchResponse>().await.events.len();
        }
    }

    /// Also reads the trailers, so that the stream is not reset.
    async fn last<M: Message + Default>(mut self) -> M {
        let message = self.next().await;
        self.body.collect().await.expect("a whole answer");
        message
    }

    async fn next<M: Message + Default>(&mut self) -> M {
        self.fill(GRPC_PREFIX_BYTES).await;
        self.unread.advance(1);
        let length = self.unread.get_u32() as usize;
        self.fill(length).await;
        M::decode(self.unread.split_to(length)).expect("a valid message")
    }

    async fn fill(&mut self, bytes: usize) {
        while self.unread.len() < bytes {
            let frame = self.body.frame().await.expect("a further message").expect("an intact stream");
            self.unread.extend_from_slice(&frame.into_data().expect("no error in the trailers"));
        }
    }
}
