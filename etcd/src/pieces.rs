//! Encodes a message in pieces: the fields before its one long list, the items of the list, and the fields after it.
//!
//! Invariant: the pieces together are the bytes of the whole message, if the list is not empty.

use crate::error::Error;
use crate::wire::{frame_head, Message, Wire};

/// `head` has only fields before the list. `rest_bytes` is the size of all that follows them; JSON does not need it.
pub(crate) fn open(
    wire: Wire,
    head: &impl Message,
    list: &str,
    rest_bytes: u64,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    if wire == Wire::Grpc {
        out.extend(frame_head(head.encoded_len() as u64 + rest_bytes)?);
        head.encode(out).expect("a vector has room");
        return Ok(());
    }
    out.push(b'{');
    if let Some(fields) = json_fields(head) {
        out.extend(fields);
        out.push(b',');
    }
    out.extend_from_slice(format!("\"{list}\":[").as_bytes());
    Ok(())
}

/// `tail` has only fields after the list.
pub(crate) fn close(wire: Wire, tail: &impl Message, out: &mut Vec<u8>) {
    if wire == Wire::Grpc {
        return tail.encode(out).expect("a vector has room");
    }
    out.push(b']');
    if let Some(fields) = json_fields(tail) {
        out.push(b',');
        out.extend(fields);
    }
    out.push(b'}');
}

/// Without the braces. `None` if no field is set.
fn json_fields(message: &impl Message) -> Option<Vec<u8>> {
    let object = Wire::Json.encode(message);
    (object.len() > 2).then(|| object[1..object.len() - 1].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::RangeResponse;

    #[test]
    fn only_grpc_limits_a_message_to_4_gib() {
        let begin = |wire, bytes| open(wire, &RangeResponse::default(), "kvs", bytes, &mut Vec::new());
        assert_eq!(begin(Wire::Grpc, (1 << 32) - 1), Ok(()));
        assert_eq!(begin(Wire::Grpc, 1 << 32), Err(Error::MESSAGE_TOO_LARGE));
        assert_eq!(begin(Wire::Json, 1 << 32), Ok(()));
    }
}
