//! Splits the bytes of a connection into frames: a length (u32, big endian), and as many bytes.
//!
//! Invariant: memory is taken as bytes arrive, not as a frame announces them.

use std::io;

use bytes::{Buf, BytesMut};
use tokio_util::codec::Decoder;

use super::places::{Group, Place};

/// Largest frame. The largest message is an append of one write of the largest size.
pub const FRAME_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Largest answer. Most bytes are needed to answer a full batch of writes.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest frame of a connection that has not said hello. It may list the founders of a cluster.
const HELLO_BYTES_MAX: usize = 64 * 1024;
pub const LENGTH_BYTES: usize = 4;

/// Memory that each connection may take without it being counted, so that a small frame never waits for a large one.
const BUFFER_BYTES: usize = 256 * 1024;
const BUFFER_BYTES_MIN: usize = 8 * 1024;
/// A full buffer grows by this factor, and is copied each time. One step makes room for a full append.
const GROWTH: usize = 16;

pub struct FrameCodec {
    frame_bytes_max: usize,
    /// Of an incoming connection.
    place: Option<Place>,
}

impl FrameCodec {
    /// For the answers on an outgoing connection.
    pub fn outgoing() -> Self {
        Self { frame_bytes_max: ANSWER_BYTES_MAX, place: None }
    }

    /// For a connection that has not said hello.
    pub fn incoming(place: Place) -> Self {
        Self { frame_bytes_max: HELLO_BYTES_MAX, place: Some(place) }
    }

    /// The connection has said hello.
    pub fn identify(&mut self, group: Group) {
        self.frame_bytes_max = FRAME_BYTES_MAX;
        self.place.iter().for_each(|place| place.identify(group));
    }
}

impl Decoder for FrameCodec {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        if let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() {
            if self.frame_bytes_max == HELLO_BYTES_MAX && matches!(length, b"GET " | b"POST") {
                return Err(io::Error::new(io::ErrorKind::Unsupported, "it speaks HTTP"));
            }
            let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
            if length > self.frame_bytes_max {
                let reason = format!("a frame of {length} bytes, the limit is {}", self.frame_bytes_max);
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            let end = LENGTH_BYTES + length;
            if buffer.len() >= end {
                let mut frame = buffer.split_to(end);
                frame.advance(LENGTH_BYTES);
                if end > BUFFER_BYTES {
                    // The rest would keep the memory of the whole frame.
                    let mut rest = BytesMut::with_capacity(buffer.len().max(BUFFER_BYTES_MIN));
                    rest.extend_from_slice(buffer);
                    *buffer = rest;
                }
                return Ok(Some(frame));
            }
            let wanted = end.min(BUFFER_BYTES.max(buffer.len() * GROWTH));
            buffer.reserve(wanted - buffer.len());
        }
        if let Some(place) = &self.place {
            let counted = buffer.capacity() > BUFFER_BYTES;
            place.receive(if counted { buffer.capacity() } else { 0 });
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::transport::places::Places;

    fn frame(length: usize) -> BytesMut {
        BytesMut::from(&u32::try_from(length).unwrap().to_be_bytes()[..])
    }

    /// Many connections announce the largest frame and send all of it but one byte.
    #[test]
    fn unfinished_frames_take_limited_memory() {
        const MEMORY_MAX: usize = 5 * FRAME_BYTES_MAX;
        let places = Arc::new(Places::default());
        let mut open = Vec::new();
        for id in 1..=20 {
            let (place, displaced) = places.enter();
            let (mut codec, mut buffer) = (FrameCodec::incoming(place), frame(FRAME_BYTES_MAX));
            codec.identify(Group::Member(id));
            assert_eq!(codec.decode(&mut buffer).unwrap(), None);
            assert!(buffer.capacity() <= BUFFER_BYTES, "{} bytes for an announcement", buffer.capacity());
            while buffer.len() < FRAME_BYTES_MAX + LENGTH_BYTES - 1 {
                // As much as a connection reads at most.
                let read = buffer.capacity().min(FRAME_BYTES_MAX + LENGTH_BYTES - 1);
                buffer.resize(read, 0);
                assert_eq!(codec.decode(&mut buffer).unwrap(), None);
            }
            open.push((codec, buffer, displaced));
            open.retain_mut(|(_, _, displaced)| displaced.try_recv() == Err(TryRecvError::Empty));
            let memory: usize = open.iter().map(|(_, buffer, _)| buffer.capacity()).sum();
            assert!(memory <= MEMORY_MAX, "{memory} bytes after {id} connections");
        }
        let (codec, buffer, _) = open.last_mut().unwrap();
        buffer.extend_from_slice(&[0]);
        assert_eq!(codec.decode(buffer).unwrap().map(|frame| frame.len()), Some(FRAME_BYTES_MAX));
        assert!(buffer.capacity() <= BUFFER_BYTES, "the memory of the frame is kept");
    }

    #[test]
    fn only_members_of_a_conversation_send_large_frames() {
        let (place, _displaced) = Arc::new(Places::default()).enter();
        let mut codec = FrameCodec::incoming(place);
        assert!(codec.decode(&mut frame(HELLO_BYTES_MAX + 1)).is_err());
        assert_eq!(codec.decode(&mut frame(HELLO_BYTES_MAX)).unwrap(), None);
        codec.identify(Group::Stranger);
        assert_eq!(codec.decode(&mut frame(FRAME_BYTES_MAX)).unwrap(), None);
        assert!(codec.decode(&mut frame(FRAME_BYTES_MAX + 1)).is_err());
    }

    /// However the bytes arrive.
    #[test]
    fn frames_are_split() {
        let sent = [&b"\0\0\0\x02ab\0\0\0\0"[..], b"\0\0\0\x01c"].concat();
        for step in 1..=sent.len() {
            let (mut codec, mut buffer, mut frames) = (FrameCodec::outgoing(), BytesMut::new(), Vec::new());
            for bytes in sent.chunks(step) {
                buffer.extend_from_slice(bytes);
                while let Some(frame) = codec.decode(&mut buffer).unwrap() {
                    frames.push(frame.to_vec());
                }
            }
            assert_eq!(frames, [&b"ab"[..], b"", b"c"], "{step} bytes at a time");
        }
    }
}
