//! Asks the source for its identity and its current revision.

use std::sync::Arc;

use bytes::Bytes;
use vaultdb_actors::follow::{SourceError, SourceHead};

use super::connection::Connection;
use super::errors::malformed;
use super::records::unsigned;
use crate::method::Method;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::upstream;

/// Reads one key, which need not exist. `Status` would not do: it is not linearizable, and etcd 3.6.0 allows it only to `root`.
pub(super) async fn read(connection: Arc<Connection>, key: Bytes) -> Result<SourceHead, SourceError> {
    let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
    let (headers, messages) = connection.call(Method::Range, &request).await?;
    let header = messages.only::<RangeResponse>().await?.header.ok_or_else(|| malformed("no header"))?;
    let upstream = headers.get(upstream::HEADER).map(upstream::decode);
    Ok(SourceHead {
        cluster_id: header.cluster_id,
        revision: unsigned(header.revision)?,
        is_vaultdb: upstream.is_some(),
        upstream: upstream.unwrap_or(Some(Vec::new())).ok_or_else(|| malformed(upstream::HEADER))?,
    })
}
