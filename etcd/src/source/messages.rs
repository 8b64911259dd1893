//! Decodes the messages of a gRPC answer in parts, as they arrive. Protocol Buffers allow that: a message is a sequence of fields,
//! and each item of a list is a field.
//!
//! Invariant: a part has at most [`PART_BYTES`] and one item, however large its message is.

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use prost::encoding::{decode_key, decode_varint, WireType};
use prost::Message;
use tonic::{Code, Status};
use vaultdb_actors::follow::SourceError;
use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::errors::{self, malformed};
use crate::wire::FRAME_HEAD_BYTES;

pub(super) const PART_BYTES: usize = 1024 * 1024;
/// Of a key with its value. Those that are merely too large for this cluster pass, so that the error can name them.
const FIELD_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX_MAX;
/// The number and the type of a field, and its length or its value.
const FIELD_HEAD_BYTES_MAX: usize = 15;

pub(super) struct Messages<B = Incoming> {
    body: B,
    buffer: BytesMut,
    /// Of the current message, with those in the buffer.
    unread_bytes: usize,
}

impl<B: Body<Data = Bytes, Error: std::error::Error + 'static> + Unpin> Messages<B> {
    pub(super) fn new(body: B) -> Self {
        Self { body, buffer: BytesMut::new(), unread_bytes: 0 }
    }

    /// The answer of a call that has one small message.
    pub(super) async fn only<M: Message + Default>(mut self) -> Result<M, SourceError> {
        let message = self.read_small().await?;
        self.end().await.map(|()| message)
    }

    /// The next of several small messages. Returns `None` after the last.
    pub(super) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, SourceError> {
        while self.buffer.is_empty() {
            if !self.receive().await? {
                return Ok(None);
            }
        }
        self.read_small().await.map(Some)
    }

    async fn read_small<M: Message + Default>(&mut self) -> Result<M, SourceError> {
        let mut message = M::default();
        match self.read_part(&mut message).await? {
            true => Ok(message),
            false => Err(malformed(format!("more than {PART_BYTES} bytes"))),
        }
    }

    /// Reads to the end of the answer. Dropping it earlier would reset its stream, and servers limit how often a client does that.
    pub(super) async fn end(mut self) -> Result<(), SourceError> {
        match self.buffer.is_empty() && !self.receive().await? {
            true => Ok(()),
            false => Err(malformed("more than one message")),
        }
    }

    /// Resolves once a part has begun to arrive. Unlike [`Messages::read_part`], it loses nothing if it is dropped.
    pub(super) async fn wait(&mut self) -> Result<(), SourceError> {
        self.fill(1).await
    }

    /// Adds the next fields to `message`, and returns whether it is complete. If not, the caller empties its list.
    pub(super) async fn read_part(&mut self, message: &mut impl Message) -> Result<bool, SourceError> {
        if self.unread_bytes == 0 {
            self.fill(FRAME_HEAD_BYTES).await?;
            if self.buffer.get_u8() != 0 {
                return Err(malformed("a compressed message"));
            }
            self.unread_bytes = self.buffer.get_u32() as usize;
        }
        let mut part_bytes = 0;
        while self.unread_bytes > 0 {
            let head_bytes = self.unread_bytes.min(FIELD_HEAD_BYTES_MAX);
            self.fill(head_bytes).await?;
            let (kind, bytes) = measure_field(&self.buffer[..head_bytes])?;
            // The numbers that follow a list stay with its last item.
            if kind == WireType::LengthDelimited && part_bytes >= PART_BYTES {
                return Ok(false);
            }
            self.unread_bytes = self
                .unread_bytes
                .checked_sub(bytes)
                .ok_or_else(|| malformed("a field exceeds its message"))?;
            self.fill(bytes).await?;
            // From a slice, keys and values are copied. So they do not keep the buffer in memory.
            message.merge(&self.buffer[..bytes]).map_err(malformed)?;
            self.buffer.advance(bytes);
            part_bytes += bytes;
        }
        Ok(true)
    }

    async fn fill(&mut self, bytes: usize) -> Result<(), SourceError> {
        while self.buffer.len() < bytes {
            if !self.receive().await? {
                return Err(SourceError::Unavailable {
                    reason: "the source has ended its response early".into(),
                });
            }
        }
        Ok(())
    }

    /// Returns whether there was more.
    async fn receive(&mut self) -> Result<bool, SourceError> {
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        match frame.map_err(|error| errors::of_transport(&error))?.into_data() {
            Ok(data) => {
                self.buffer.extend_from_slice(&data);
                Ok(true)
            }
            Err(frame) => match frame.trailers_ref().and_then(Status::from_header_map) {
                Some(status) if status.code() != Code::Ok => Err(errors::of_status(&status)),
                _ => Ok(false),
            },
        }
    }
}

/// The type and the whole size of the field that begins so.
fn measure_field(head: &[u8]) -> Result<(WireType, usize), SourceError> {
    let mut rest = head;
    let (_, kind) = decode_key(&mut rest).map_err(malformed)?;
    let content_bytes = match kind {
        WireType::Varint => decode_varint(&mut rest).map(|_| 0).map_err(malformed)?,
        WireType::LengthDelimited => decode_varint(&mut rest).map_err(malformed)?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => return Err(malformed("a group")),
    };
    if content_bytes > FIELD_BYTES_MAX as u64 {
        let reason = format!(
            "the source has a key with {content_bytes} bytes, and no value can have more than {VALUE_BYTES_MAX_MAX}"
        );
        return Err(SourceError::Refused { reason });
    }
    Ok((kind, head.len() - rest.len() + content_bytes as usize))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::{stream, FutureExt};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;
    use crate::proto::etcdserverpb::RangeResponse;
    use crate::proto::mvccpb::KeyValue;
    use crate::wire::Wire;

    fn range(value_bytes: &[usize]) -> RangeResponse {
        let pair = |bytes: &usize| KeyValue { value: vec![7; *bytes].into(), ..KeyValue::default() };
        RangeResponse { kvs: value_bytes.iter().map(pair).collect(), count: 300, ..RangeResponse::default() }
    }

    /// The parts of the first message, if the bytes arrive in frames of this size.
    fn parts(bytes: &[u8], frame_bytes: usize) -> Result<Vec<RangeResponse>, SourceError> {
        let frame = |data| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(data)));
        let mut messages = Messages::new(StreamBody::new(stream::iter(bytes.chunks(frame_bytes).map(frame))));
        let (mut parts, mut is_complete) = (Vec::new(), false);
        while !is_complete {
            let mut part = RangeResponse::default();
            is_complete = messages.read_part(&mut part).now_or_never().expect("all frames are there")?;
            parts.push(part);
        }
        Ok(parts)
    }

    #[test]
    fn frames_may_end_anywhere() {
        for message in [RangeResponse::default(), range(&[0, 1, 200])] {
            let bytes = Wire::Grpc.encode(&message);
            for size in 1..=bytes.len() {
                assert_eq!(parts(&bytes, size), Ok(vec![message.clone()]));
                assert!(parts(&bytes[..size - 1], 1).is_err());
            }
        }
    }

    #[test]
    fn a_large_message_comes_in_parts() {
        let (half, double) = (PART_BYTES / 2, 2 * PART_BYTES);
        let found = parts(&Wire::Grpc.encode(&range(&[half, half, 1, double, double])), 16_384);
        let earlier = |value_bytes| RangeResponse { count: 0, ..range(value_bytes) };
        assert!(found == Ok(vec![earlier(&[half, half]), earlier(&[1, double]), range(&[double])]));
    }

    #[test]
    fn a_huge_field_is_refused_before_it_is_read() {
        let head =
            [&[0, 0x7f, 0, 0, 0, 0x12, 0xff, 0xff, 0xff, 0x7f][..], &[0; FIELD_HEAD_BYTES_MAX]].concat();
        assert!(matches!(parts(&head, 1), Err(SourceError::Refused { .. })));
    }
}
