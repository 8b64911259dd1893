//! Encodes the items of `RangeResponse.kvs` straight from the store into a page, with the bytes of the generated code.

use std::io::Write;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use prost::encoding::{encode_key, encode_varint, encoded_len_varint, int64, WireType};
use vaultdb_actors::ItemFormat;
use vaultdb_kv::{LeaseId, ListItem};

use crate::wire::Wire;

const KVS_TAG: u32 = 2;
const KEY_TAG: u32 = 1;
const VALUE_TAG: u32 = 5;
/// The names, the punctuation, and four of the longest numbers.
const JSON_EXTRA_BYTES_MAX: usize = 192;

/// For gRPC the sizes are exact. In JSON, each item begins with a comma.
pub(super) fn format(wire: Wire) -> ItemFormat {
    match wire {
        Wire::Grpc => {
            ItemFormat { bytes: |item, value| field_bytes(fields_bytes(item, value)), encode: binary }
        }
        Wire::Json => ItemFormat {
            bytes: |item, value| JSON_EXTRA_BYTES_MAX + base64_bytes(item.key.len()) + base64_bytes(value),
            encode: json,
        },
    }
}

/// Those between the key and the value, and the one after the value. Zeros are not sent.
fn numbers(item: &ListItem<'_>) -> [impl Iterator<Item = (u32, &'static str, i64)> + use<>; 2] {
    let all = [
        (2, "create_revision", item.created as i64),
        (3, "mod_revision", item.revision as i64),
        (4, "version", item.version as i64),
        (6, "lease", item.lease.map_or(0, LeaseId::get)),
    ];
    [true, false].map(|is_before| {
        all.into_iter().filter(move |(tag, _, number)| *number != 0 && (*tag < VALUE_TAG) == is_before)
    })
}

/// Of a field with a tag of one byte. An empty one is not sent.
fn field_bytes(length: usize) -> usize {
    match length {
        0 => 0,
        _ => 1 + encoded_len_varint(length as u64) + length,
    }
}

fn fields_bytes(item: &ListItem<'_>, value_bytes: usize) -> usize {
    let numbers =
        numbers(item).into_iter().flatten().map(|(tag, _, number)| int64::encoded_len(tag, &number));
    field_bytes(item.key.len()) + field_bytes(value_bytes) + numbers.sum::<usize>()
}

fn binary(item: &ListItem<'_>, out: &mut Vec<u8>) {
    let begin_field = |tag, length: usize, out: &mut Vec<u8>| {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint(length as u64, out);
    };
    let value = item.value.unwrap_or_default();
    begin_field(KVS_TAG, fields_bytes(item, value.len()), out);
    for ((tag, bytes), numbers) in [(KEY_TAG, item.key), (VALUE_TAG, value)].into_iter().zip(numbers(item)) {
        if !bytes.is_empty() {
            begin_field(tag, bytes.len(), out);
            out.extend_from_slice(bytes);
        }
        numbers.for_each(|(tag, _, number)| int64::encode(tag, &number, out));
    }
}

fn base64_bytes(length: usize) -> usize {
    length.div_ceil(3) * 4
}

fn json(item: &ListItem<'_>, out: &mut Vec<u8>) {
    let fields = [(r#",{"key":""#, item.key), (r#","value":""#, item.value.unwrap_or_default())];
    for ((opening, bytes), numbers) in fields.into_iter().zip(numbers(item)) {
        // A key is never empty.
        if !bytes.is_empty() {
            out.extend_from_slice(opening.as_bytes());
            let start = out.len();
            out.resize(start + base64_bytes(bytes.len()), 0);
            STANDARD.encode_slice(bytes, &mut out[start..]).expect("the room was just made");
            out.push(b'"');
        }
        numbers
            .for_each(|(_, name, number)| write!(out, r#","{name}":"{number}""#).expect("a vector has room"));
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::proto::etcdserverpb::RangeResponse;
    use crate::proto::mvccpb::KeyValue;

    #[test]
    fn items_have_the_bytes_of_the_generated_code_and_the_announced_size() {
        for (length, number) in [0, 1, 2, 115, 127, 128, 20_000]
            .into_iter()
            .flat_map(|length| [0, 1, 128, i64::MAX, i64::MIN].map(|number| (length, number)))
        {
            let (key, value) = (Bytes::from(vec![0xfb; length % 200 + 1]), Bytes::from(vec![0xff; length]));
            let [created, revision, version] = [0, 1, 2].map(|bit| (number ^ bit) as u64);
            let item = ListItem {
                attribution: &[],
                key: &key,
                value: Some(&value),
                revision,
                created,
                version,
                lease: LeaseId::new(number),
            };
            let [create_revision, mod_revision, version] = [created, revision, version].map(|n| n as i64);
            let (key, value) = (key.clone(), value.clone());
            let kv = KeyValue { key, value, create_revision, mod_revision, version, lease: number };
            let encode = |wire| {
                let (ItemFormat { bytes, encode }, mut out) = (format(wire), Vec::new());
                encode(&item, &mut out);
                (out, bytes(&item, length))
            };
            let (json, announced) = encode(Wire::Json);
            assert!(json[1..] == Wire::Json.encode(&kv) && json.len() <= announced, "{length}, {number}");
            let expected = RangeResponse { kvs: vec![kv], ..Default::default() }.encode_to_vec();
            assert!(encode(Wire::Grpc) == (expected.clone(), expected.len()), "{length}, {number}");
        }
    }
}
