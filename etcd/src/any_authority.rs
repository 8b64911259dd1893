//! Lets requests pass whose `:authority` is no valid host name. etcd ignores that field, so its clients put anything there: gRPC's C
//! core a list of addresses, and some Go clients a URL. h2 would reset their streams.
//!
//! Invariant: a value is replaced by one of the same decoded length. So the dynamic tables of HPACK (RFC 7541) evict the same entries on
//! both sides, and this needs no table of its own.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{ready, Context, Poll};

use bytes::{Buf, BytesMut};
use httlib_huffman::DecoderSpeed;
use hyper::http::uri::Authority;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// The default of HTTP/2, which this port does not raise.
const FRAME_BYTES_MAX: usize = 16_384;
const HEADERS_FRAME: u8 = 1;
const PADDED_FLAG: u8 = 0x08;
const PRIORITY_FLAG: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The place of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;

/// A client sends the same name with all requests. So the filter is removed unless the first request has needed it.
pub(crate) struct AnyAuthority<T> {
    io: T,
    filter: Option<Box<Filter>>,
}

impl<T> AnyAuthority<T> {
    pub(crate) fn new(io: T) -> Self {
        Self { io, filter: Some(Box::default()) }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for AnyAuthority<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, filter: slot } = self.get_mut();
        while let Some(filter) = slot {
            if !filter.output.is_empty() {
                let count = filter.output.len().min(buffer.remaining());
                buffer.put_slice(&filter.output.split_to(count));
                return Poll::Ready(Ok(()));
            }
            if filter.stage == Stage::Off {
                *slot = None;
                break;
            }
            let start = buffer.filled().len();
            ready!(Pin::new(&mut *io).poll_read(cx, buffer))?;
            if buffer.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            filter.push(&buffer.filled()[start..]);
            buffer.set_filled(start);
        }
        Pin::new(io).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Preface,
    FirstRequest,
    Replacing,
    Off,
}

/// Holds back at most one incomplete frame. What it does not understand passes unchanged, for h2 to judge.
#[derive(Default)]
struct Filter {
    stage: Stage,
    input: BytesMut,
    output: BytesMut,
}

impl Filter {
    fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        if self.stage == Stage::Preface {
            if self.input.starts_with(PREFACE) {
                self.pass(PREFACE.len());
                self.stage = Stage::FirstRequest;
            } else if !PREFACE.starts_with(&self.input) {
                self.stage = Stage::Off;
            }
        }
        while matches!(self.stage, Stage::FirstRequest | Stage::Replacing) && self.pass_frame() {}
        if self.stage == Stage::Off {
            self.pass(self.input.len());
        }
    }

    fn pass(&mut self, count: usize) {
        self.output.extend_from_slice(&self.input[..count]);
        self.input.advance(count);
    }

    /// Returns whether there was a complete frame.
    fn pass_frame(&mut self) -> bool {
        let Some(head) = self.input.get(..FRAME_HEAD_BYTES) else { return false };
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        if length > FRAME_BYTES_MAX {
            self.stage = Stage::Off;
            return false;
        }
        let size = FRAME_HEAD_BYTES + length;
        let Some(frame) = self.input.get(..size) else { return false };
        if head[3] != HEADERS_FRAME {
            self.pass(size);
        } else if let Some(replaced) = with_valid_authority(frame) {
            self.output.extend_from_slice(&replaced);
            self.input.advance(size);
            self.stage = Stage::Replacing;
        } else if self.stage == Stage::FirstRequest {
            self.stage = Stage::Off;
        } else {
            self.pass(size);
        }
        true
    }
}

/// `None` unless the frame spells out an invalid authority. Pseudo-headers come first, so later frames of a request have none.
fn with_valid_authority(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[4];
    let padding_length_bytes = usize::from(flags & PADDED_FLAG != 0);
    let priority_bytes = if flags & PRIORITY_FLAG == 0 { 0 } else { PRIORITY_BYTES };
    let mut rest = frame.get(FRAME_HEAD_BYTES + padding_length_bytes + priority_bytes..)?;
    skip_to_authority(&mut rest)?;
    let before = &frame[..frame.len() - rest.len()];
    let value = Literal::read(&mut rest)?.decode()?;
    if Authority::try_from(&value[..]).is_ok() {
        return None;
    }
    let mut replaced = before.to_vec();
    write_length(value.len(), &mut replaced);
    replaced.resize(replaced.len() + value.len(), b'x');
    replaced.extend_from_slice(rest);
    let length = (replaced.len() - FRAME_HEAD_BYTES) as u32;
    replaced[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    Some(replaced)
}

/// Stops before the value. The first bits of a field tell its kind (RFC 7541, section 6).
fn skip_to_authority(fields: &mut &[u8]) -> Option<()> {
    loop {
        let (index_bits, has_value) = match *fields.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(fields, index_bits)?;
        if !has_value {
            continue;
        }
        if index == AUTHORITY_INDEX || (index == 0 && Literal::read(fields)?.decode()? == b":authority") {
            return Some(());
        }
        Literal::read(fields)?;
    }
}

/// A string of HPACK (RFC 7541, section 5.2).
struct Literal<'a> {
    is_compressed: bool,
    bytes: &'a [u8],
}

impl<'a> Literal<'a> {
    fn read(fields: &mut &'a [u8]) -> Option<Self> {
        let is_compressed = *fields.first()? >= 0x80;
        let length = read_integer(fields, 7)?;
        Some(Self { is_compressed, bytes: fields.split_off(..length)? })
    }

    fn decode(&self) -> Option<Vec<u8>> {
        if !self.is_compressed {
            return Some(self.bytes.to_vec());
        }
        let mut decoded = Vec::new();
        httlib_huffman::decode(self.bytes, &mut decoded, DecoderSpeed::FourBits).ok()?;
        Some(decoded)
    }
}

/// The integer begins in the last `bits` of the first byte (RFC 7541, section 5.1). Three more bytes suffice for any length in a frame.
fn read_integer(fields: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut number = usize::from(*fields.split_off_first()?) & mask;
    if number < mask {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = *fields.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Begins a string that is not compressed.
fn write_length(length: usize, out: &mut Vec<u8>) {
    out.push(length.min(0x7f) as u8);
    if let Some(rest) = length.checked_sub(0x7f) {
        prost::encoding::encode_varint(rest as u64, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &[u8] = b"http://10.0.0.1:2379";

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn plain(text: &[u8]) -> Vec<u8> {
        let mut literal = Vec::new();
        write_length(text.len(), &mut literal);
        [&literal, text].concat()
    }

    fn compressed(text: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        httlib_huffman::encode(text, &mut bytes).expect("every byte has a code");
        let mut literal = plain(&bytes);
        literal[0] |= 0x80;
        literal
    }

    fn filtered(bytes: &[u8], piece_bytes: usize) -> Filter {
        let mut filter = Filter::default();
        bytes.chunks(piece_bytes).for_each(|piece| filter.push(piece));
        filter
    }

    #[test]
    fn every_encoding_is_replaced_however_it_arrives() {
        let list = b"10.0.0.1:2379,".repeat(30);
        let names = [vec![0x41], vec![0x01], vec![0x11], [&[0x40][..], &compressed(b":authority")].concat()];
        // A new size of the table, an indexed field and a literal one.
        let earlier = [&[0x3f, 0xe1, 0x1f, 0x83, 0x44][..], &compressed(b"/a")].concat();
        for (name, value) in names.iter().flat_map(|name| [(name, URL), (name, &list[..])]) {
            let connection = |literal: &[u8]| {
                let fields = [&earlier[..], name, literal, &[0x86]].concat();
                let padded = [&[2, 0, 0, 0, 0, 7][..], &fields, &[0, 0]].concat();
                let body = frame(0, 0, &[&[0x41][..], &plain(URL)].concat());
                let indexed = frame(1, 4, &[0xbe]);
                [PREFACE, &frame(4, 0, &[]), &frame(1, 4, &fields), &body, &indexed, &frame(1, 0x2c, &padded)]
                    .concat()
            };
            let expected = connection(&plain(&vec![b'x'; value.len()]));
            for (literal, piece_bytes) in
                [(plain(value), 1), (compressed(value), 7), (compressed(value), 9_999)]
            {
                assert_eq!(filtered(&connection(&literal), piece_bytes).output, expected);
            }
        }
    }

    #[test]
    fn other_connections_pass_unchanged_and_lose_the_filter() {
        let valid = frame(1, 4, &[&[0x41][..], &compressed(b"localhost:2379")].concat());
        let too_long = frame(0, 0, &[0; FRAME_BYTES_MAX + 1]);
        for bytes in
            [b"POST /v3".to_vec(), [PREFACE, &valid, b"\0"].concat(), [PREFACE, &too_long[..20]].concat()]
        {
            let filter = filtered(&bytes, 1);
            assert!(filter.stage == Stage::Off && filter.output == bytes);
        }
    }

    #[test]
    fn a_damaged_frame_stays_a_frame() {
        let fields = [&[0x83, 0x40][..], &compressed(b":authority"), &compressed(URL)].concat();
        for (place, byte) in (0..fields.len()).flat_map(|place| (0..=u8::MAX).map(move |byte| (place, byte)))
        {
            let mut damaged = fields.clone();
            damaged[place] = byte;
            for fields in [&damaged[..], &damaged[..=place]] {
                let output = filtered(&[PREFACE, &frame(1, byte, fields)].concat(), 99).output;
                let payload = &output[PREFACE.len() + FRAME_HEAD_BYTES..];
                assert_eq!(output[PREFACE.len()..], frame(1, byte, payload));
            }
        }
    }
}
