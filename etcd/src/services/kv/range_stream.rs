//! Sends a large answer to `RangeStream` as many small messages, page by page as its client reads.
//!
//! Invariant: the message with the header is the last one, and is sent only if all keys were read.

use futures::stream::try_unfold;
use prost::encoding::{decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint, WireType};
use prost::Message;
use vaultdb_actors::{RangePage, RangePages};
use vaultdb_kv::transaction::Get;
use vaultdb_kv::Consistency;

use super::items;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{RangeResponse, RangeStreamResponse, ResponseHeader};
use crate::stream;
use crate::wire::{frame_head, Wire, FRAME_HEAD_BYTES};

/// Unless one item is larger. hyper takes one message in advance, and after a long wait for it a slow client counts as stalled.
const CHUNK_BYTES_MAX: usize = 64 << 10;
const RANGE_RESPONSE_TAG: u32 = 1;

/// The store is fresh enough already.
pub(super) async fn answer(call: &Call, get: Get) -> Result<AnswerBody, Error> {
    call.caller.depend_on_reading(get.keys.clone());
    let (format, fresh) = (items::format(Wire::Grpc), Consistency::Stale.into());
    let pages = RangePages::begin(&call.worker.node, get, format, fresh, call.scan_deadline()).await?;
    let (header, outbox) = (call.header(pages.current), call.client.outbox.clone());
    let chunks = Box::new(Chunks { pages, header, page: None, is_complete: false });
    let messages = try_unfold((chunks, outbox), async |(mut chunks, outbox)| {
        Ok(chunks.next().await?.map(|bytes| (outbox.add(bytes, None), (chunks, outbox.clone()))))
    });
    stream::answer(call, messages)
}

pub(super) fn message(range: RangeResponse) -> RangeStreamResponse {
    RangeStreamResponse { range_response: Some(range) }
}

struct Chunks {
    pages: RangePages,
    header: Option<ResponseHeader>,
    /// With the number of its bytes that were sent.
    page: Option<(RangePage, usize)>,
    is_complete: bool,
}

impl Chunks {
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.is_complete {
            return Ok(None);
        }
        if self.page.is_none() {
            self.page = self.pages.next().await.map_err(Error::of_later_part)?.map(|page| (page, 0));
        }
        let Some((page, sent)) = self.page.take() else { return self.last_chunk(&[]).map(Some) };
        let items = first_items(&page.body[sent..]);
        let end = sent + items.len();
        if end == page.body.len() && self.pages.is_complete() {
            return self.last_chunk(items).map(Some);
        }
        let chunk = encode_chunk(items, &[])?;
        self.page = (end < page.body.len()).then_some((page, end));
        Ok(Some(chunk))
    }

    fn last_chunk(&mut self, items: &[u8]) -> Result<Vec<u8>, Error> {
        self.is_complete = true;
        let summary = RangeResponse {
            header: self.header,
            more: self.pages.more(),
            count: self.pages.count as i64,
            kvs: Vec::new(),
        };
        encode_chunk(items, &summary.encode_to_vec())
    }
}

/// The whole items that fit into a chunk, and at least one.
fn first_items(encoded: &[u8]) -> &[u8] {
    let mut end = 0;
    while end < encoded.len() {
        let mut rest = &encoded[end..];
        let length = decode_key(&mut rest).and_then(|_| decode_varint(&mut rest));
        let next = encoded.len() - rest.len() + length.expect("a page has whole items") as usize;
        if end > 0 && next > CHUNK_BYTES_MAX {
            break;
        }
        end = next;
    }
    &encoded[..end]
}

/// Both parts are encoded fields of a `RangeResponse`.
fn encode_chunk(items: &[u8], summary: &[u8]) -> Result<Vec<u8>, Error> {
    let range_bytes = items.len() + summary.len();
    let length = 1 + encoded_len_varint(range_bytes as u64) + range_bytes;
    let mut chunk = Vec::with_capacity(FRAME_HEAD_BYTES + length);
    chunk.extend(frame_head(length as u64)?);
    encode_key(RANGE_RESPONSE_TAG, WireType::LengthDelimited, &mut chunk);
    encode_varint(range_bytes as u64, &mut chunk);
    chunk.extend_from_slice(items);
    chunk.extend_from_slice(summary);
    Ok(chunk)
}
