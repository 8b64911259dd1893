//! Sends any frame of headers through the filter of the etcd port, which reads it before the client is authenticated. Its size must stay
//! bounded, however it is divided into packets.

#![no_main]

use futures::FutureExt;
use libfuzzer_sys::fuzz_target;
use tokio::io::AsyncReadExt;

#[path = "../../../etcd/src/any_authority.rs"]
mod any_authority;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const END_HEADERS_FLAG: u8 = 4;

fn connection(flags: u8, fields: &[u8]) -> Vec<u8> {
    [PREFACE, &(fields.len() as u32).to_be_bytes()[1..], &[1, flags, 0, 0, 0, 1], fields].concat()
}

fn filtered(first: &[u8], second: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    let mut filter = any_authority::AnyAuthority::new(first.chain(second));
    filter.read_to_end(&mut output).now_or_never().expect("memory does not wait").expect("nor fail");
    output
}

fuzz_target!(|input: (u8, u16, &[u8])| {
    let (flags, cut, fields) = input;
    let sent = connection(flags | END_HEADERS_FLAG, fields);
    let output = filtered(&sent, &[]);
    // The shortest Huffman code has five bits.
    assert!(output.len() <= 2 * sent.len());
    let (first, second) = sent.split_at(usize::from(cut) % sent.len());
    assert_eq!(filtered(first, second), output);
});
