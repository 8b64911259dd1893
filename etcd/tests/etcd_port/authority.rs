//! Requests whose `:authority` is no host name. No client of hyper sends them, so these are written by hand.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::server::run;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const RESETS: [u8; 2] = [3, 7];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A field that enters the dynamic table.
fn field(name: &str, value: &str) -> Vec<u8> {
    [&[0x40, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

/// Sends a `Range`, and returns whether a message comes back.
async fn is_answered(connection: &mut TcpStream, stream: u32, fields: &[u8]) -> bool {
    let request = [frame(HEADERS, 4, stream, fields), frame(DATA, 1, stream, b"\0\0\0\0\x03\n\x01a")];
    connection.write_all(&request.concat()).await.unwrap();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut payload).await.unwrap();
        if head[3] == DATA || RESETS.contains(&head[3]) {
            return head[3] == DATA;
        }
    }
}

#[test]
fn any_authority_is_answered_also_from_the_dynamic_table() {
    run(
        |_| (),
        async |server| {
            for authority in ["a:1", "a:1,b:2", "#initially=[http://a:1]", "http://a:1", "/run/etcd.sock"] {
                let mut connection = TcpStream::connect(server.address).await.unwrap();
                let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]];
                connection.write_all(&preface.concat()).await.unwrap();
                let method_and_scheme = vec![0x83, 0x86];
                let spelled = [
                    method_and_scheme.clone(),
                    field(":path", "/etcdserverpb.KV/Range"),
                    field(":authority", authority),
                    field("content-type", "application/grpc"),
                ];
                let indexed = [method_and_scheme, vec![0xc0, 0xbf, 0xbe]];
                // The table overflows several times.
                for stream in (1..400).step_by(4) {
                    assert!(is_answered(&mut connection, stream, &spelled.concat()).await, "{authority}");
                    assert!(is_answered(&mut connection, stream + 2, &indexed.concat()).await, "{authority}");
                }
            }
        },
    );
}
