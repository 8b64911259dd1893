//! HTTP responses with one message, a stream of messages, or an error.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{ready, Context, Poll};

use bytes::Buf;
use futures::stream::{LocalBoxStream, StreamExt};
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{HeaderMap, HeaderValue, CONTENT_TYPE};
use hyper::{Response, StatusCode};
use serde_json::json;
use tonic::Status;
use vaultdb_edge::TimedRequest;

use crate::error::Error;
use crate::outbox::{Outbox, Unsent};
use crate::wire::Wire;

pub(crate) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

pub(crate) type Answer = Response<AnswerBody>;

#[derive(Default)]
pub(crate) enum AnswerBody {
    #[default]
    Ended,
    Message(Wire, Unsent),
    /// Ends with its first error.
    Stream(Wire, Rc<Outbox>, LocalBoxStream<'static, Result<Unsent, Error>>),
    /// One message in pieces. An error aborts it.
    Pieces(Wire, LocalBoxStream<'static, Result<Unsent, Error>>),
    /// Only the trailers of a successful gRPC call are left.
    Succeeded,
}

fn respond(status: StatusCode, media: &'static str, body: AnswerBody) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    answer
}

pub(crate) fn success(wire: Wire, body: AnswerBody) -> Answer {
    respond(StatusCode::OK, wire.media(), body)
}

pub(crate) fn failure(wire: Wire, outbox: &Rc<Outbox>, error: Error) -> Answer {
    match wire {
        Wire::Grpc => Status::new(error.code, error.text).into_http(),
        Wire::Json => {
            let body = json!({ "error": error.text, "code": error.code as i32, "message": error.text });
            document(outbox, error.gateway_status(), &body)
        }
    }
}

pub(crate) fn document(outbox: &Rc<Outbox>, status: StatusCode, body: &serde_json::Value) -> Answer {
    text(outbox, status, Wire::Json.media(), body.to_string())
}

pub(crate) fn text(outbox: &Rc<Outbox>, status: StatusCode, media: &'static str, body: String) -> Answer {
    respond(status, media, AnswerBody::Message(Wire::Json, outbox.add(body.into(), None)))
}

/// Needs no room in the window of the client, so its stream ends at once.
pub(crate) fn empty(status: StatusCode) -> Answer {
    respond(status, PLAIN_TEXT, AnswerBody::Ended)
}

/// Counts the stream of an answer in the backlog of its connection, unless another limit does.
pub(crate) fn counted(mut answer: Answer) -> Answer {
    if let AnswerBody::Message(_, message) = answer.body_mut() {
        message.count_stream();
    }
    answer
}

/// Has only the name of the status.
pub(crate) fn plain(outbox: &Rc<Outbox>, status: StatusCode) -> Answer {
    text(outbox, status, PLAIN_TEXT, format!("{}\n", status.canonical_reason().unwrap_or_default()))
}

fn data(wire: Wire, message: Unsent) -> Frame<Unsent> {
    if wire == Wire::Grpc {
        message.count_as_grpc();
    }
    Frame::data(message)
}

fn trailers(error: Error) -> Frame<Unsent> {
    let mut trailers = HeaderMap::new();
    Status::new(error.code, error.text).add_header(&mut trailers).expect("the text is percent-encoded");
    Frame::trailers(trailers)
}

/// A gRPC client has got less than the announced length, and then the error. JSON has no such means: the transfer is broken off.
fn abort(wire: Wire, error: Error) -> io::Result<Frame<Unsent>> {
    log::warn!("a response on the etcd port was aborted: {}", error.text);
    match wire {
        Wire::Grpc => Ok(trailers(error)),
        Wire::Json => Err(io::Error::other(error.text)),
    }
}

fn end_of_stream(wire: Wire, outbox: &Rc<Outbox>, error: Error) -> Frame<Unsent> {
    if wire == Wire::Grpc {
        return trailers(error);
    }
    let status = error.gateway_status();
    let line = json!({ "error": {
        "grpc_code": error.code as i32,
        "http_code": status.as_u16(),
        "message": error.text,
        "http_status": status.canonical_reason(),
    } });
    Frame::data(outbox.add(format!("{line}\n").into(), None))
}

impl AnswerBody {
    /// Whether a slow client can keep it waiting. A client takes 64 KiB of a stream without asking for it.
    pub(crate) fn is_long(&self) -> bool {
        !matches!(self, AnswerBody::Message(_, message) if message.remaining() < 64 << 10)
    }

    /// Keeps `request` until all of the answer is sent.
    pub(crate) fn timed(self, mut request: Box<TimedRequest>) -> Self {
        let count = |mut request: Box<TimedRequest>| {
            move |piece: &Result<Unsent, Error>| {
                request.count_piece(piece.as_ref().map_or(0, Unsent::remaining))
            }
        };
        match self {
            AnswerBody::Message(wire, mut message) => {
                request.count_piece(message.remaining());
                message.timed = Some(request);
                AnswerBody::Message(wire, message)
            }
            AnswerBody::Stream(wire, outbox, messages) => {
                AnswerBody::Stream(wire, outbox, messages.inspect(count(request)).boxed_local())
            }
            AnswerBody::Pieces(wire, pieces) => {
                AnswerBody::Pieces(wire, pieces.inspect(count(request)).boxed_local())
            }
            AnswerBody::Ended | AnswerBody::Succeeded => self,
        }
    }

    fn after_last_message(wire: Wire) -> Self {
        match wire {
            Wire::Grpc => AnswerBody::Succeeded,
            Wire::Json => AnswerBody::Ended,
        }
    }
}

impl Body for AnswerBody {
    type Data = Unsent;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Unsent>>>> {
        let this = self.get_mut();
        if let AnswerBody::Stream(wire, outbox, messages) = this {
            match ready!(messages.poll_next_unpin(cx)) {
                Some(Ok(message)) => return Poll::Ready(Some(Ok(data(*wire, message)))),
                Some(Err(error)) => {
                    let last = end_of_stream(*wire, outbox, error);
                    *this = AnswerBody::Ended;
                    return Poll::Ready(Some(Ok(last)));
                }
                None => *this = Self::after_last_message(*wire),
            }
        }
        if let AnswerBody::Pieces(wire, pieces) = this {
            match ready!(pieces.poll_next_unpin(cx)) {
                Some(Ok(piece)) => return Poll::Ready(Some(Ok(data(*wire, piece)))),
                Some(Err(error)) => {
                    let last = abort(*wire, error);
                    *this = AnswerBody::Ended;
                    return Poll::Ready(Some(last));
                }
                None => *this = Self::after_last_message(*wire),
            }
        }
        Poll::Ready(match std::mem::take(this) {
            AnswerBody::Message(wire, message) => {
                *this = Self::after_last_message(wire);
                Some(Ok(data(wire, message)))
            }
            AnswerBody::Succeeded => {
                let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
                Some(Ok(Frame::trailers(trailers)))
            }
            AnswerBody::Ended | AnswerBody::Stream(..) | AnswerBody::Pieces(..) => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, AnswerBody::Ended)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            AnswerBody::Message(Wire::Json, message) => SizeHint::with_exact(message.remaining() as u64),
            _ => SizeHint::default(),
        }
    }
}
