//! Limits the parts of a transaction before it is decoded: an empty operation has two bytes on the wire and over a hundred in memory.

use prost::encoding::{decode_key, decode_varint, skip_field, DecodeContext, WireType};

use crate::error::Error;
use crate::wire::{Wire, FRAME_HEAD_BYTES};

/// What a decoded message takes at most, besides its keys and values.
const MESSAGE_BYTES: usize = 128;
/// The decoder refuses deeper messages, too.
const DEPTH_MAX: usize = 100;

/// Returns the memory that the parts will take.
pub(crate) fn check_txn_parts(wire: Wire, request: &[u8], parts_max: usize) -> Result<usize, Error> {
    // Each operation has two messages.
    let messages_max = 1 + 2 * parts_max;
    let messages = match wire {
        // Base64 has no braces.
        Wire::Json => request.iter().filter(|byte| **byte == b'{').count(),
        Wire::Grpc => count_messages(request.get(FRAME_HEAD_BYTES..).unwrap_or_default(), 0, messages_max)
            .ok_or_else(|| Error::invalid("the transaction is malformed or nested too deeply"))?,
    };
    if messages > messages_max {
        return Err(Error::TOO_MANY_OPERATIONS);
    }
    Ok(messages * MESSAGE_BYTES)
}

/// `fields` are those of a `TxnRequest` at even depths, and of a `RequestOp` at odd ones. Stops above the limit.
fn count_messages(mut fields: &[u8], depth: usize, messages_max: usize) -> Option<usize> {
    if depth > DEPTH_MAX {
        return None;
    }
    let mut count = 1;
    while !fields.is_empty() && count <= messages_max {
        let (number, kind) = decode_key(&mut fields).ok()?;
        // `success`, `failure` and `request_txn`.
        if kind == WireType::LengthDelimited && matches!((depth % 2, number), (0, 2 | 3) | (1, 4)) {
            let length = usize::try_from(decode_varint(&mut fields).ok()?).ok()?;
            count += count_messages(fields.split_off(..length)?, depth + 1, messages_max)?;
        } else {
            skip_field(kind, number, &mut fields, DecodeContext::default()).ok()?;
            count += 1;
        }
    }
    Some(count)
}
