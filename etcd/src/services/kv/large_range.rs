//! Sends the answer to a `Range` as one message, page by page as its client reads (ADR 29).
//!
//! Invariant: the message is complete only with its last piece, which is sent only if all pages were.

use std::rc::Rc;

use futures::stream::{try_unfold, StreamExt};
use prost::Message;
use tonic::Code;
use vaultdb_actors::{RangePage, RangePages, RangeRest};
use vaultdb_kv::transaction::Get;
use vaultdb_kv::Consistency;

use super::items;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::outbox::{Outbox, Unsent};
use crate::pieces;
use crate::proto::etcdserverpb::RangeResponse;
use crate::wire::Wire;

/// hyper takes one piece in advance. If that waited for a whole page to be read, a slow client would count as stalled.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// The store is fresh enough already. Errors up to the first page get a proper answer.
pub(super) async fn answer(call: &Call, get: Get) -> Result<AnswerBody, Error> {
    let (wire, outbox) = (call.wire, call.client.outbox.clone());
    let (format, fresh) = (items::format(wire), Consistency::Stale.into());
    let mut pages = RangePages::begin(&call.worker.node, get, format, fresh, call.scan_deadline()).await?;
    let header = call.header(pages.current);
    let Some(first) = pages.next().await? else {
        return Ok(call.reply(&RangeResponse { header, ..tail(&pages, pages.more()) }));
    };
    let (mut unread_bytes, mut length, mut head) = (None, 0, Vec::new());
    if wire == Wire::Grpc {
        let RangeRest { bytes, more } = pages.measure(u32::MAX.into()).await.map_err(Error::of_later_part)?;
        (unread_bytes, length) =
            (Some(bytes), bytes + (first.body.len() + tail(&pages, more).encoded_len()) as u64);
    }
    pieces::open(wire, &RangeResponse { header, ..Default::default() }, "kvs", length, &mut head)?;
    // In JSON, the first item needs no comma.
    let page = Some((first, usize::from(wire == Wire::Json)));
    let sender = Box::new(Sender { pages, wire, outbox, head, page, unread_bytes, is_complete: false });
    let pieces = try_unfold(sender, async |mut sender| Ok(sender.next().await?.map(|piece| (piece, sender))));
    Ok(AnswerBody::Pieces(wire, pieces.boxed_local()))
}

fn tail(pages: &RangePages, more: bool) -> RangeResponse {
    RangeResponse { count: pages.count as i64, more, ..Default::default() }
}

struct Sender {
    pages: RangePages,
    wire: Wire,
    outbox: Rc<Outbox>,
    /// Goes into the first piece.
    head: Vec<u8>,
    /// With the number of its bytes that were sent.
    page: Option<(RangePage, usize)>,
    /// Of the later pages, if their size was announced.
    unread_bytes: Option<u64>,
    is_complete: bool,
}

impl Sender {
    async fn next(&mut self) -> Result<Option<Unsent>, Error> {
        if self.is_complete {
            return Ok(None);
        }
        if self.page.is_none() {
            self.page = self.read_page().await?.map(|page| (page, 0));
        }
        let mut piece = std::mem::take(&mut self.head);
        if let Some((page, sent)) = self.page.take() {
            let end = page.body.len().min(sent + PIECE_BYTES_MAX);
            piece.extend_from_slice(&page.body[sent..end]);
            self.page = (end < page.body.len()).then_some((page, end));
        } else {
            pieces::close(self.wire, &tail(&self.pages, self.pages.more()), &mut piece);
            self.is_complete = true;
        }
        Ok(Some(self.outbox.add(piece, None)))
    }

    async fn read_page(&mut self) -> Result<Option<RangePage>, Error> {
        let page = self.pages.next().await.map_err(Error::of_later_part)?;
        if let Some(unread) = &mut self.unread_bytes {
            let left = match &page {
                Some(page) => unread.checked_sub(page.body.len() as u64),
                None => (*unread == 0).then_some(0),
            };
            *unread =
                left.ok_or_else(|| Error::new(Code::Internal, "a range differs from its announced size"))?;
        }
        Ok(page)
    }
}
