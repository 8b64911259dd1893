//! gRPC calls to one member of the source. Signs in again when the token has ended.

use bytes::Bytes;
use futures::stream::{iter, BoxStream, StreamExt};
use hyper::body::Frame;
use hyper::header::{HeaderValue, CONTENT_TYPE, TE};
use hyper::HeaderMap;
use tokio::sync::Mutex;
use tonic::{Code, Status};
use vaultdb_actors::follow::SourceError;
use vaultdb_kv::follow::Credentials;

use super::errors::{self, malformed};
use super::messages::Messages;
use super::transport::{Frames, Transport};
use crate::error::Error;
use crate::method::Method;
use crate::proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use crate::upstream;
use crate::wire::{Message, Wire};

/// Not `Debug`, which would print the password.
pub(super) struct Connection {
    transport: Transport,
    login: Option<AuthenticateRequest>,
    /// Locked during a sign-in, so that overlapping calls share it. The source takes long to check a password.
    token: Mutex<Option<HeaderValue>>,
}

/// The headers and the messages of an answer, or the error with which the source has refused the call.
type Answer = Result<(HeaderMap, Messages), Status>;

impl Connection {
    pub(super) async fn open(url: &str, credentials: &Credentials) -> Result<Self, SourceError> {
        let login = credentials.user.clone().map(|name| AuthenticateRequest {
            name,
            password: credentials.password.clone().unwrap_or_default(),
        });
        let transport = Transport::open(url, credentials).await?;
        let connection = Self { transport, login, token: Mutex::default() };
        connection.renew_token(None).await?;
        Ok(connection)
    }

    /// Replaces the token by one that another service has issued.
    pub(super) fn with_token(self, token: HeaderValue) -> Self {
        Self { token: Some(token).into(), ..self }
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.transport.received_bytes()
    }

    pub(super) async fn call(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<(HeaderMap, Messages), SourceError> {
        let token = self.token.lock().await.clone();
        let answer = match self.send(method, token.clone(), one_frame(request)).await? {
            Err(status) if self.login.is_some() && errors::needs_token(&status) => {
                self.send(method, self.renew_token(token).await?, one_frame(request)).await?
            }
            answer => answer,
        };
        answer.map_err(|status| errors::of_status(&status))
    }

    /// This call is not repeated: it fails if the token has ended since the last call.
    pub(super) async fn open_stream(
        &self,
        method: Method,
        requests: BoxStream<'static, impl Message>,
    ) -> Result<Messages, SourceError> {
        let token = self.token.lock().await.clone();
        let answer = self.send(method, token, requests.map(|request| Ok(frame(&request))).boxed()).await?;
        Ok(answer.map_err(|status| errors::of_status(&status))?.1)
    }

    async fn renew_token(&self, ended: Option<HeaderValue>) -> Result<Option<HeaderValue>, SourceError> {
        let mut token = self.token.lock().await;
        if let Some(login) = self.login.as_ref().filter(|_| *token == ended) {
            *token = match self.send(Method::Authenticate, None, one_frame(login)).await? {
                Ok((_, messages)) => {
                    let text = messages.only::<AuthenticateResponse>().await?.token;
                    let mut value =
                        HeaderValue::try_from(text).map_err(|_| malformed("an unusable token"))?;
                    value.set_sensitive(true);
                    Some(value)
                }
                // As etcd's own client does. The source asks for a token once that changes.
                Err(status) if status.message() == Error::AUTH_NOT_ENABLED.text => None,
                Err(status) => return Err(errors::of_status(&status)),
            };
        }
        Ok(token.clone())
    }

    async fn send(
        &self,
        method: Method,
        token: Option<HeaderValue>,
        body: Frames,
    ) -> Result<Answer, SourceError> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(Wire::Grpc.media()));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        // A member that has lost its leader then fails calls and ends watches, instead of falling silent.
        headers.insert("hasleader", HeaderValue::from_static("true"));
        headers.insert(upstream::HEADER, upstream::encode(&[]));
        if let Some(token) = token {
            headers.insert("token", token);
        }
        let (head, body) = self.transport.post(method.path(), headers, body).await?.into_parts();
        let media = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        match Status::from_header_map(&head.headers) {
            Some(status) if status.code() != Code::Ok => Ok(Err(status)),
            _ if head.status.is_success() && media.starts_with(Wire::Grpc.media().as_bytes()) => {
                Ok(Ok((head.headers, Messages::new(body))))
            }
            // From a proxy.
            _ if head.status.is_server_error() => Err(errors::of_text(&format!("status {}", head.status))),
            _ => Err(errors::not_etcd(&format!("status {}", head.status))),
        }
    }
}

fn one_frame(message: &impl Message) -> Frames {
    iter([Ok(frame(message))]).boxed()
}

fn frame(message: &impl Message) -> Frame<Bytes> {
    Frame::data(Wire::Grpc.encode(message).into())
}
