//! Backups: their headers, and that a truncated one is recognized.

use vaultdb_kv::backup::Piece;
use vaultdb_kv::{BackupDecoder, BackupHeader, ReadError};

use crate::client::{Answer, Chunks};
use crate::server::TestServer;

/// Enough for several pieces.
const KEYS: usize = 40;

fn filled(value_bytes: usize) -> TestServer {
    let server = TestServer::start();
    for i in 0..KEYS {
        server.put(&format!("/v1/kv/{i:02}"), vec![b'v'; value_bytes]).ok();
    }
    server
}

/// Reads the whole body, or what came before the connection was aborted. `amid` runs after the head has arrived.
fn fetch(server: &TestServer, target: &str, amid: impl FnOnce()) -> (Answer, Result<Vec<u8>, Vec<u8>>) {
    let mut chunks = Chunks::get(server.conn(), target, "");
    amid();
    let mut body = Vec::new();
    let is_complete = loop {
        match chunks.next() {
            Ok(Some(chunk)) => body.extend(chunk),
            Ok(None) => break true,
            Err(_) => break false,
        }
    };
    (chunks.head, if is_complete { Ok(body) } else { Err(body) })
}

fn decode(mut bytes: &[u8]) -> Result<(BackupHeader, usize), String> {
    let mut decoder = BackupDecoder::default();
    let (mut header, mut keys) = (None, 0);
    loop {
        let (next, rest) = bytes.split_at(decoder.wants().min(bytes.len()));
        bytes = rest;
        match decoder.take(next).map_err(|damage| damage.to_string())? {
            None => {}
            Some(Piece::Header(found)) => header = Some(found),
            Some(Piece::Credentials(_) | Piece::Leases(_)) => {}
            Some(Piece::Block(records)) => keys += records.len(),
            Some(Piece::End(_)) => return Ok((header.unwrap(), keys)),
        }
    }
}

#[test]
fn complete_backup() {
    let server = filled(64 << 10);
    let (head, body) = fetch(&server, "/v1/snapshot?consistency=stale", || ());
    assert_eq!(head.header("content-type"), Some("application/octet-stream"));
    assert_eq!(head.header("content-disposition"), Some("attachment; filename=\"vaultdb-41.backup\""));
    assert_eq!(
        (head.header("vault-revision"), head.header("vault-consistency")),
        (Some("41"), Some("stale"))
    );
    let (header, keys) = decode(&body.expect("the end of the body")).expect("whole");
    assert_eq!((header.revision, header.term, header.log_index, keys), (41, 1, 40, KEYS));
    assert_eq!((header.cluster_id.as_str(), header.node.as_str()), ("c", "node0"));
    let mut conn = server.conn();
    let head = conn.call("HEAD", "/v1/snapshot", "", None);
    assert_eq!((head.status, head.header("vault-revision")), (200, Some("41")));
    server.put("/v1/snapshot", "x").problem(405, "method_not_allowed");
    server.get("/v1/snapshot?consistency=strong").problem(400, "invalid_parameter");
    server.fake.set(|behavior| behavior.read_errors.push_back(ReadError::NoLeader));
    server.get("/v1/snapshot").problem(503, "no_leader");
    TestServer::starting().get("/v1/snapshot").problem(503, "starting");
}

#[test]
fn every_client_gets_a_complete_backup_or_a_refusal() {
    let server = filled(1);
    for head in ["", "User-Agent: vaultdb\r\n", "User-Agent: curl/8.5.0\r\n", "Vault-Backup-Format: 9\r\n"] {
        let mut chunks = Chunks::get(server.conn(), "/v1/snapshot", head);
        let body: Vec<u8> = std::iter::from_fn(|| chunks.next().unwrap()).flatten().collect();
        assert!(body.starts_with(b"VaultDB backup\n\x02"), "{head}");
        assert_eq!(decode(&body).expect("whole").0.omitted, None, "{head}");
    }
    for format in ["0", "1", "new"] {
        let head = format!("Vault-Backup-Format: {format}\r\n");
        server.call("GET", "/v1/snapshot", &head, None).problem(400, "invalid_parameter");
    }
}

/// An error in the middle aborts the connection, and the received part is no valid backup.
#[test]
fn truncated_backup() {
    // More than the buffers of both ends hold.
    let server = filled(900 << 10);
    let (_, body) =
        fetch(&server, "/v1/snapshot", || server.fake.set(|behavior| behavior.store_fails = true));
    let part = body.expect_err("no end of the body");
    assert!(decode(&part).expect_err("a part").contains("truncated"));
    server.fake.set(|behavior| behavior.store_fails = false);
    let (_, body) = fetch(&server, "/v1/snapshot", || ());
    assert_eq!(decode(&body.expect("whole")).map(|(_, keys)| keys), Ok(KEYS));
}
