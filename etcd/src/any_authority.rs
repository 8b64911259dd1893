//! Lets requests pass whose `:authority` is no valid host name. etcd ignores that field, so its clients put anything there: gRPC's C
//! core a list of addresses, and some Go clients a URL. h2 would reset their streams.
//!
//! Invariant: a value is replaced by one of the same decoded length. So the dynamic tables of HPACK (RFC 7541) evict the same entries on
//! both sides, and this only needs to know which entries have that name.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{ready, Context, Poll};

use bytes::{Buf, BytesMut};
use httlib_huffman::DecoderSpeed;
use hyper::http::uri::Authority;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const FRAME_HEAD_BYTES: usize = 9;
/// The default of HTTP/2, which this port does not raise.
const FRAME_BYTES_MAX: usize = 16_384;
/// Of the frames of one block of headers. h2 refuses a much smaller one.
const BLOCK_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;
const HEADERS_FRAME: u8 = 1;
const CONTINUATION_FRAME: u8 = 9;
const END_STREAM_FLAG: u8 = 0x01;
const END_HEADERS_FLAG: u8 = 0x04;
const PADDED_FLAG: u8 = 0x08;
const PRIORITY_FLAG: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The place of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The newest entry of the dynamic table has this index.
const FIRST_DYNAMIC_INDEX: usize = 62;
/// The table has 4,096 bytes, and an entry at least 32.
const DYNAMIC_ENTRIES_MAX: usize = 128;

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

/// Holds back at most one incomplete frame or block of headers. What it does not understand passes unchanged, for h2 to judge.
#[derive(Default)]
struct Filter {
    stage: Stage,
    input: BytesMut,
    output: BytesMut,
    /// For each entry of the dynamic table, the newest first: whether its name is `:authority`.
    table: VecDeque<bool>,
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
        while matches!(self.stage, Stage::FirstRequest | Stage::Replacing) && self.pass_next() {}
        if self.stage == Stage::Off {
            self.pass(self.input.len());
        }
    }

    fn pass(&mut self, count: usize) {
        self.output.extend_from_slice(&self.input[..count]);
        self.input.advance(count);
    }

    /// Returns whether there was a complete frame, with all its continuations.
    fn pass_next(&mut self) -> bool {
        let (mut size, mut fields) = (0, Vec::new());
        loop {
            let Some(head) = self.input.get(size..size + FRAME_HEAD_BYTES) else { return false };
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            if length > FRAME_BYTES_MAX || size > BLOCK_BYTES_MAX {
                self.stage = Stage::Off;
                return false;
            }
            let Some(frame) = self.input.get(size..size + FRAME_HEAD_BYTES + length) else { return false };
            let kind = if size == 0 { HEADERS_FRAME } else { CONTINUATION_FRAME };
            size += frame.len();
            let Some(fragment) = fragment_of(frame, kind) else {
                self.pass(size);
                return true;
            };
            fields.extend_from_slice(fragment);
            if frame[4] & END_HEADERS_FLAG != 0 {
                break;
            }
        }
        match with_valid_authority(&fields, &mut self.table) {
            Some(replaced) if replaced != fields => {
                write_block(&self.input.split_to(size), &replaced, &mut self.output);
                self.stage = Stage::Replacing;
            }
            _ if self.stage == Stage::FirstRequest => self.stage = Stage::Off,
            _ => self.pass(size),
        }
        true
    }
}

/// The part of a block of headers that a frame carries. `None` unless it is a valid frame of that kind.
fn fragment_of(frame: &[u8], kind: u8) -> Option<&[u8]> {
    let (flags, mut payload) = (frame[4], &frame[FRAME_HEAD_BYTES..]);
    if kind == HEADERS_FRAME && flags & PADDED_FLAG != 0 {
        let padding_bytes = usize::from(*payload.split_off_first()?);
        payload = &payload[..payload.len().checked_sub(padding_bytes)?];
    }
    if kind == HEADERS_FRAME && flags & PRIORITY_FLAG != 0 {
        payload = payload.get(PRIORITY_BYTES..)?;
    }
    (frame[3] == kind).then_some(payload)
}

/// Writes `fields` in the place of the frames in `original`. It leaves out their padding and priority, which h2 ignores.
fn write_block(original: &[u8], fields: &[u8], out: &mut BytesMut) {
    let frames = fields.len().div_ceil(FRAME_BYTES_MAX);
    for (number, fragment) in fields.chunks(FRAME_BYTES_MAX).enumerate() {
        let (kind, flags) = if number == 0 {
            (HEADERS_FRAME, original[4] & END_STREAM_FLAG)
        } else {
            (CONTINUATION_FRAME, 0)
        };
        let end = if number + 1 == frames { END_HEADERS_FLAG } else { 0 };
        let (length, stream) = ((fragment.len() as u32).to_be_bytes(), &original[5..FRAME_HEAD_BYTES]);
        out.extend_from_slice(&[&length[1..], &[kind, flags | end], stream, fragment].concat());
    }
}

/// `None` if the fields cannot be decoded. The first bits of a field tell its kind (RFC 7541, section 6).
fn with_valid_authority(mut fields: &[u8], table: &mut VecDeque<bool>) -> Option<Vec<u8>> {
    let (mut replaced, mut uncopied) = (Vec::new(), fields);
    while let Some(&first) = fields.first() {
        let (index_bits, has_value, enters_table) = match first {
            0x80.. => (7, false, false),
            0x40.. => (6, true, true),
            0x20.. => (5, false, false),
            _ => (4, true, false),
        };
        let index = read_integer(&mut fields, index_bits)?;
        if !has_value {
            continue;
        }
        let is_authority = match index {
            0 => Literal::read(&mut fields)?.decode()? == b":authority",
            FIRST_DYNAMIC_INDEX.. => *table.get(index - FIRST_DYNAMIC_INDEX)?,
            _ => index == AUTHORITY_INDEX,
        };
        if enters_table {
            table.truncate(DYNAMIC_ENTRIES_MAX - 1);
            table.push_front(is_authority);
        }
        let before_value = &uncopied[..uncopied.len() - fields.len()];
        let value = Literal::read(&mut fields)?;
        if !is_authority {
            continue;
        }
        let value = value.decode()?;
        if Authority::try_from(&value[..]).is_err() {
            replaced.extend_from_slice(before_value);
            write_length(value.len(), &mut replaced);
            replaced.resize(replaced.len() + value.len(), b'x');
            uncopied = fields;
        }
    }
    replaced.extend_from_slice(uncopied);
    Some(replaced)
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
    use httlib_hpack::table::Table;
    use httlib_hpack::{Decoder, Encoder};
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};
    use proptest::sample::Index;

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

    type Field = (Vec<u8>, Vec<u8>);

    /// A client that may use any entry of its table that fits.
    #[derive(Default)]
    struct Sender {
        encoder: Encoder<'static>,
        table: Table<'static>,
    }

    impl Sender {
        /// The lowest four bits of `flags` are those of the encoder, and choose the compression and the indexing.
        fn encode(&mut self, (name, value): Field, flags: u8, choice: Index, out: &mut Vec<u8>) {
            let indexes = (1..=self.table.len() as u32)
                .filter(|index| self.table.get(*index).expect("listed").0 == name);
            let index = *choice.get(&indexes.chain([0]).collect::<Vec<_>>());
            if self.table.get(index).is_some_and(|(_, known)| known == value) && flags >= 0x80 {
                return self.encoder.encode_indexed(index, out).expect("it is in the table");
            }
            if flags & Encoder::WITH_INDEXING != 0 {
                self.table.insert(name.clone(), value.clone());
            }
            let encoded = match index {
                0 => self.encoder.encode_literal(name, value, flags & 0x0f, out),
                index => self.encoder.encode_indexed_name(index, value, flags & 0x0f, out),
            };
            encoded.expect("any text can be encoded");
        }
    }

    /// The blocks of headers in frames without padding.
    fn blocks(mut frames: &[u8]) -> Vec<Vec<u8>> {
        let mut blocks: Vec<Vec<u8>> = Vec::new();
        while !frames.is_empty() {
            let length = u32::from_be_bytes([0, frames[0], frames[1], frames[2]]) as usize;
            assert!(length <= FRAME_BYTES_MAX);
            let frame = frames.split_off(..FRAME_HEAD_BYTES + length).expect("it is complete");
            if frame[3] == HEADERS_FRAME {
                blocks.push(Vec::new());
            }
            if frame[3] != 0 {
                blocks
                    .last_mut()
                    .expect("one has begun")
                    .extend(fragment_of(frame, frame[3]).expect("it is valid"));
            }
        }
        blocks
    }

    proptest! {
        #[test]
        fn every_encoding_is_replaced_however_it_arrives(
            requests in vec((vec((0..6usize, any::<u8>(), any::<Index>()), 1..9), any::<Index>()), 1..30),
            piece_bytes in 1..2_000usize,
        ) {
            let list = b"10.0.0.1:2379,".repeat(30);
            let known: [(&[u8], &[u8]); 6] = [
                (b":authority", URL), (b":authority", &list), (b":authority", b"localhost"),
                (b":path", b"/a"), (b"token", URL), (b"other", &list),
            ];
            let (mut sender, mut sent, mut expected) = (Sender::default(), PREFACE.to_vec(), Vec::new());
            for (number, (mut fields, cut)) in requests.into_iter().enumerate() {
                fields[0].0 *= number.min(1);
                let mut block = Vec::new();
                for (kind, flags, choice) in fields {
                    let (name, value) = known[kind];
                    sender.encode((name.to_vec(), value.to_vec()), flags, choice, &mut block);
                    expected.push((name.to_vec(), if kind < 2 { vec![b'x'; value.len()] } else { value.to_vec() }));
                }
                let (first, second) = block.split_at(cut.index(block.len() + 1));
                let padded = [&[2, 0, 0, 0, 0, 7][..], first, &[0, 0]].concat();
                sent.extend(frame(HEADERS_FRAME, PADDED_FLAG | PRIORITY_FLAG, &padded));
                sent.extend(frame(CONTINUATION_FRAME, END_HEADERS_FLAG, second));
                sent.extend(frame(0, 0, &[&[0x41][..], &plain(URL)].concat()));
            }
            let (mut decoder, mut decoded) = (Decoder::default(), Vec::new());
            for mut block in blocks(&filtered(&sent, piece_bytes).output[PREFACE.len()..]) {
                decoder.decode(&mut block, &mut decoded).expect("both tables are the same");
            }
            let decoded: Vec<Field> = decoded.into_iter().map(|(name, value, _)| (name, value)).collect();
            assert_eq!(decoded, expected);
        }
    }

    #[test]
    fn a_block_that_outgrows_its_frame_is_continued() {
        let list = b"1/".repeat(9_000);
        let sent = frame(
            HEADERS_FRAME,
            END_HEADERS_FLAG | END_STREAM_FLAG,
            &[&[0x01][..], &compressed(&list)].concat(),
        );
        let replaced = [&[0x01][..], &plain(&vec![b'x'; list.len()])].concat();
        let (first, second) = replaced.split_at(FRAME_BYTES_MAX);
        let expected = [
            frame(HEADERS_FRAME, END_STREAM_FLAG, first),
            frame(CONTINUATION_FRAME, END_HEADERS_FLAG, second),
        ];
        assert!(filtered(&[PREFACE, &sent].concat(), 99).output[PREFACE.len()..] == expected.concat());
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
                let output =
                    filtered(&[PREFACE, &frame(1, byte | END_HEADERS_FLAG, fields)].concat(), 99).output;
                let payload = &output[PREFACE.len() + FRAME_HEAD_BYTES..];
                assert_eq!(output[PREFACE.len()..], frame(1, output[PREFACE.len() + 4], payload));
            }
        }
    }
}
