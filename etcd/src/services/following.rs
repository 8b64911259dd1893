//! The service `Following`, which etcd does not have.

use bytes::Bytes;
use tokio::task::spawn_blocking;
use vaultdb_actors::tokens;
use vaultdb_kv::credentials::{digest, encode_parts};

use super::auth::require_security;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::vaultdb::{CredentialsRequest, CredentialsResponse};

pub(crate) async fn credentials(request: CredentialsRequest, call: &Call) -> Result<AnswerBody, Error> {
    require_security(call)?;
    let (node, wire) = (&call.worker.node, call.wire);
    let all = tokens::read(node, call.deadline).await?;
    let secret_mark = tokens::secret_mark(node).map(|mark| Bytes::copy_from_slice(&mark)).unwrap_or_default();
    let encode = move || {
        let version = digest(&all).max(1);
        let parts = match version == request.known_version {
            true => Vec::new(),
            false => encode_parts(&all).map(Bytes::from).collect(),
        };
        wire.encode(&CredentialsResponse { version, secret_mark, parts })
    };
    let encoded = spawn_blocking(encode).await.expect("encoding does not panic");
    Ok(AnswerBody::Message(wire, call.client.outbox.add(encoded, None)))
}
