//! The two encodings of messages: Protocol Buffers in the frames of gRPC, and the JSON of the gateway.

use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::{Request, Version};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::Serialize;
use tonic::Code;

use crate::error::Error;
use crate::json_mapping::normalize;

/// Before each gRPC message: whether it is compressed, and its length.
pub(crate) const FRAME_HEAD_BYTES: usize = 5;
/// Before and after each JSON message of a stream.
pub(crate) const STREAMED_JSON: [&[u8]; 2] = [br#"{"result":"#, b"}\n"];

pub(crate) trait Message: prost::Message + Default + Serialize + DeserializeOwned + 'static {}

impl<T: prost::Message + Default + Serialize + DeserializeOwned + 'static> Message for T {}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wire {
    Grpc,
    Json,
}

impl Wire {
    pub(crate) fn of<B>(request: &Request<B>) -> Self {
        let media = request.headers().get(CONTENT_TYPE);
        let is_grpc = media.is_some_and(|media| media.as_bytes().starts_with(Wire::Grpc.media().as_bytes()));
        if is_grpc && request.version() == Version::HTTP_2 {
            Wire::Grpc
        } else {
            Wire::Json
        }
    }

    pub(crate) const fn media(self) -> &'static str {
        match self {
            Wire::Grpc => "application/grpc",
            Wire::Json => "application/json",
        }
    }

    /// The message of a complete request.
    pub(crate) fn decode<T: Message>(self, bytes: &[u8]) -> Result<T, Error> {
        match self.decode_first(bytes)? {
            Some((message, _)) => Ok(message),
            None if self == Wire::Json && bytes.trim_ascii().is_empty() => Ok(T::default()),
            None => Err(Error::TRUNCATED),
        }
    }

    /// The first message and its length; `None` if it is not complete. Keys and values are copied, so that a stored one does not
    /// keep the whole request in memory.
    pub(crate) fn decode_first<T: Message>(self, bytes: &[u8]) -> Result<Option<(T, usize)>, Error> {
        if self == Wire::Json {
            let json = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
            let first = decode_json(json).map_err(Error::invalid)?;
            return Ok(first.map(|(message, length)| (message, bytes.len() - json.len() + length)));
        }
        let Some(([compressed, length @ ..], rest)) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>() else {
            return Ok(None);
        };
        if *compressed != 0 {
            return Err(Error::new(Code::Unimplemented, "compressed messages are not supported"));
        }
        let Some(message) = rest.get(..u32::from_be_bytes(*length) as usize) else { return Ok(None) };
        Ok(Some((T::decode(message).map_err(Error::invalid)?, FRAME_HEAD_BYTES + message.len())))
    }

    pub(crate) fn encode(self, message: &impl Message) -> Vec<u8> {
        if self == Wire::Json {
            return serde_json::to_vec(message).expect("answers have only known enum values");
        }
        let length = message.encoded_len();
        let mut bytes = Vec::with_capacity(FRAME_HEAD_BYTES + length);
        bytes.extend(frame_head(length as u64).expect("answers in memory have far less than 4 GiB"));
        message.encode(&mut bytes).expect("a vector has room");
        bytes
    }

    /// The memory that results take while they are encoded, as a multiple of their size.
    pub(crate) const fn copies(self) -> usize {
        match self {
            Wire::Grpc => 2,
            // Base64, in a vector that doubles.
            Wire::Json => 4,
        }
    }

    /// One of the messages of a stream.
    pub(crate) fn encode_streamed(self, message: &impl Message) -> Vec<u8> {
        match self {
            Wire::Grpc => self.encode(message),
            Wire::Json => [STREAMED_JSON[0], &self.encode(message), STREAMED_JSON[1]].concat(),
        }
    }
}

/// Like [`Wire::decode_first`].
fn decode_json<T: Message>(json: &[u8]) -> serde_json::Result<Option<(T, usize)>> {
    match first_value(json) {
        // Most requests need no rewriting, so they are read only once.
        Err(_) => {
            let Some((IgnoredAny, length)) = first_value(json)? else { return Ok(None) };
            Ok(first_value(&normalize(&json[..length]))?.map(|(message, _)| (message, length)))
        }
        first => first,
    }
}

fn first_value<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<Option<(T, usize)>> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter();
    match values.next() {
        Some(Ok(value)) => Ok(Some((value, values.byte_offset()))),
        Some(Err(error)) if !error.is_eof() => Err(error),
        _ => Ok(None),
    }
}

/// For an uncompressed message.
pub(crate) fn frame_head(length: u64) -> Result<[u8; FRAME_HEAD_BYTES], Error> {
    let [a, b, c, d] = u32::try_from(length).map_err(|_| Error::MESSAGE_TOO_LARGE)?.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// The value of `grpc-timeout`: a number and a letter for its unit.
pub(crate) fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, number) = text.split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3_600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(std::str::from_utf8(number).ok()?.parse().ok()?)
}
