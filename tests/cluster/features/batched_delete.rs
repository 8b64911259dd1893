//! `vaultdb del --prefix --in-batches` through a proxy that refuses batches, loses their responses, and adds keys.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use serde_json::{json, Value};

use crate::support::commands::{client, fails, input, output_of, succeeds};
use crate::support::{Cluster, Request};

const LIMIT: Duration = Duration::from_secs(90);
const ACCEPT_PAUSE: Duration = Duration::from_millis(2);

/// What the proxy does with a batch.
enum Verdict {
    Pass,
    Refuse(u16, &'static str),
    /// The node applies the batch, but the command gets 504.
    LoseResponse,
}

const NO_SPACE: Verdict = Verdict::Refuse(507, "out_of_space");

struct Run {
    output: Output,
    /// The size of all responses of the node.
    received_bytes: usize,
}

impl Run {
    #[track_caller]
    fn assert_ended(&self, code: i32, messages: &[&str]) {
        let stderr = String::from_utf8_lossy(&self.output.stderr);
        assert_eq!(self.output.status.code(), Some(code), "{stderr}");
        assert!(messages.iter().all(|message| stderr.contains(message)), "{stderr}");
    }

    fn report(&self) -> Value {
        serde_json::from_slice(&self.output.stdout).unwrap()
    }
}

fn delete(cluster: &Cluster, prefix: &[u8]) -> Command {
    let mut command = client(cluster, &["del", "--prefix", "--in-batches", "--output=json"]);
    command.arg(OsStr::from_bytes(prefix));
    command
}

/// Runs the command to its end. `judge` gets the operations of each batch.
fn run_through_proxy(
    cluster: &Cluster,
    mut command: Command,
    mut judge: impl FnMut(&[Value]) -> Verdict,
) -> Run {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    command.env("VAULTDB_ENDPOINTS", listener.local_addr().unwrap().to_string());
    let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let deadline = std::time::Instant::now() + LIMIT;
    let mut received_bytes = 0;
    while process.try_wait().unwrap().is_none() {
        if std::time::Instant::now() > deadline {
            process.kill().unwrap();
        }
        match listener.accept() {
            // The command closes a connection whose response takes too long, and repeats the request.
            Ok((socket, _)) => received_bytes += relay(cluster, &socket, &mut judge).unwrap_or(0),
            Err(_) => std::thread::sleep(ACCEPT_PAUSE),
        }
    }
    Run { output: process.wait_with_output().unwrap(), received_bytes }
}

/// Serves one request, and returns the size of the node's response.
fn relay(
    cluster: &Cluster,
    mut socket: &TcpStream,
    judge: &mut impl FnMut(&[Value]) -> Verdict,
) -> io::Result<usize> {
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(LIMIT))?;
    let mut reader = BufReader::new(socket);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;

    let txn: Value = serde_json::from_slice(&body).unwrap_or_default();
    let is_batch = txn["then"][0]["delete"].is_object();
    let verdict = if is_batch { judge(txn["then"].as_array().unwrap()) } else { Verdict::Pass };
    let mut response = Vec::new();
    if !matches!(verdict, Verdict::Refuse(..)) {
        let mut node = TcpStream::connect(("localhost", cluster.port(0)))?;
        node.set_read_timeout(Some(LIMIT))?;
        let head = head.join("\r\n") + "\r\nconnection: close\r\n\r\n";
        node.write_all(&[head.as_bytes(), &body].concat())?;
        node.read_to_end(&mut response)?;
    }
    match verdict {
        Verdict::Pass => socket.write_all(&response)?,
        Verdict::Refuse(status, code) => socket.write_all(&problem(status, code))?,
        Verdict::LoseResponse => socket.write_all(&problem(504, "outcome_unknown"))?,
    }
    Ok(response.len())
}

fn problem(status: u16, code: &str) -> Vec<u8> {
    let body = json!({"code": code, "detail": "from the proxy"}).to_string();
    format!("HTTP/1.1 {status} Error\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len())
        .into()
}

fn write_keys(cluster: &Cluster, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    let line = |key: &[u8]| format!("{}\n", json!({"key_base64": STANDARD.encode(key), "value": "v"}));
    let file: String = keys.into_iter().map(|key| line(key.as_ref())).collect();
    succeeds(client(cluster, &["import"]).stdin(input(file)));
}

fn numbered(prefix: &str, count: u64) -> impl Iterator<Item = String> + '_ {
    (0..count).map(move |number| format!("{prefix}{number:05}"))
}

/// The number of keys that these deletes would remove.
fn count_keys(cluster: &Cluster, deletes: &[Value]) -> u64 {
    let as_count = |operation: &Value| {
        let mut keys = operation["delete"].clone();
        keys["limit"] = 0.into();
        json!({ "get": keys })
    };
    let txn = json!({"then": deletes.iter().map(as_count).collect::<Vec<_>>()});
    let response = cluster.ask(0, &Request::post("/v1/txn", txn.to_string())).json();
    response["results"].as_array().unwrap().iter().map(|result| result["count"].as_u64().unwrap()).sum()
}

#[test]
fn batches_are_bounded_and_in_key_order_and_download_no_listing() {
    let cluster = Cluster::start(1);
    write_keys(&cluster, numbered("a/", 25_000).chain(["a".into(), "a0".into()]));
    let before = cluster.status(0).revision();
    let mut batches = Vec::new();
    let run = run_through_proxy(&cluster, delete(&cluster, b"a/"), |deletes| {
        batches.push((
            deletes[0]["delete"]["prefix"].as_str().unwrap().to_owned(),
            count_keys(&cluster, deletes),
        ));
        Verdict::Pass
    });
    run.assert_ended(0, &[]);
    assert_eq!(batches, [("a/0".into(), 10_000), ("a/1".into(), 10_000), ("a/2".into(), 5_000)]);
    assert!(run.received_bytes < 25_000, "{}", run.received_bytes);
    let expected = json!({
        "deleted": 25_000, "exact": true, "batches": 3, "began_at": before, "revision": before + 3, "remaining": 0
    });
    assert_eq!(run.report(), expected);
    assert_eq!(output_of(&cluster, "ls"), "a\na0");
}

#[test]
fn the_revisions_in_the_result_undo_the_delete() {
    let cluster = Cluster::start(1);
    let before = cluster.must_put(0, "a/1", "v");
    let after = before + 1;
    let printed = output_of(&cluster, "del --prefix a/ --in-batches");
    assert_eq!(printed, format!("deleted 1 key in 1 batch, from revision {before} to {after}"));
    assert!(output_of(&cluster, "del --prefix a/ --in-batches").starts_with("deleted 0 keys in 0 batches"));
    output_of(&cluster, &format!("undo --prefix a/ --to {before}"));
    assert_eq!(output_of(&cluster, "ls"), "a/1");
    fails(&mut client(&cluster, &["del", "a/1", "--in-batches"]), 2, &["--prefix"]);
    fails(&mut client(&cluster, &["del", "a/1", "--in-batches", "--if-revision=2"]), 2, &["--in-batches"]);
}

#[test]
fn batches_shrink_to_one_binary_key_and_grow_again_within_the_prefix() {
    let cluster = Cluster::start(1);
    let prefix = b"a\xff";
    let longest = [0xff; 4_094];
    let ends: [&[u8]; 9] = [b"", b"\0", b"\0\0", b"\0\xff", b"+ %2F", b"\x80", b"\xff", b"\xff\0", &longest];
    write_keys(&cluster, ends.map(|end| [prefix, end].concat()));
    write_keys(&cluster, [&b"a"[..], b"a\xfe\xff", b"b", b"b\0"]);
    let outside = ["a", "a%FE%FF", "b", "b%00"];
    let mut passed = Vec::new();
    let mut refusals = 0;
    let run = run_through_proxy(&cluster, delete(&cluster, prefix), |deletes| {
        if refusals < 5 {
            refusals += 1;
            return NO_SPACE;
        }
        passed.push(count_keys(&cluster, deletes));
        Verdict::Pass
    });
    run.assert_ended(0, &[]);
    assert!(passed[0] == 1 && passed.iter().any(|keys| *keys > 1), "{passed:?}");
    assert_eq!((&run.report()["deleted"], &run.report()["exact"]), (&json!(9), &json!(true)));
    assert!(outside.iter().all(|key| cluster.ask(0, &Request::get(format!("/v1/kv/{key}"))).status == 200));
    assert_eq!(count_keys(&cluster, &[json!({"delete": {"prefix": ""}})]), 4);
}

#[test]
fn an_overloaded_cluster_gets_smaller_batches() {
    let cluster = Cluster::start(1);
    write_keys(&cluster, numbered("a/", 20));
    let mut command = delete(&cluster, b"a/");
    command.arg("--timeout=2s");
    let run = run_through_proxy(&cluster, command, |deletes| match count_keys(&cluster, deletes) {
        ..=10 => Verdict::Pass,
        _ => Verdict::Refuse(429, "overloaded"),
    });
    run.assert_ended(0, &[]);
    assert_eq!(output_of(&cluster, "ls"), "");
}

#[test]
fn a_lost_response_makes_the_count_a_lower_bound() {
    let cluster = Cluster::start(1);
    write_keys(&cluster, numbered("a/", 20));
    // The last refusal ends the retries of the client, which would get the recorded response of the lost batch.
    let mut verdicts = [NO_SPACE, Verdict::LoseResponse, NO_SPACE].into_iter();
    let run =
        run_through_proxy(&cluster, delete(&cluster, b"a/"), |_| verdicts.next().unwrap_or(Verdict::Pass));
    run.assert_ended(0, &["the count may lack its keys"]);
    assert_eq!((&run.report()["deleted"], &run.report()["exact"]), (&json!(10), &json!(false)));
    assert_eq!(output_of(&cluster, "ls"), "");
}

#[test]
fn a_delete_that_cannot_go_on_says_how_far_it_got() {
    let cluster = Cluster::start(1);
    for (status, code, reason) in
        [(507, "out_of_space", "no batch has succeeded for 3s"), (403, "forbidden", "the next batch failed")]
    {
        write_keys(&cluster, numbered("a/", 20));
        let mut command = delete(&cluster, b"a/");
        command.env("VAULT_FAILPOINT", "delete-stall-ms:3000");
        let mut verdicts = [NO_SPACE, Verdict::Pass].into_iter();
        let run = run_through_proxy(&cluster, command, |_| {
            verdicts.next().unwrap_or(Verdict::Refuse(status, code))
        });
        run.assert_ended(1, &["deleted 10 keys, but", reason, code, "run the command again"]);
    }
}

#[test]
fn keys_that_are_written_behind_the_batches_remain_and_are_reported() {
    let cluster = Cluster::start(1);
    write_keys(&cluster, numbered("a/", 20));
    let mut attempts = 0;
    let run = run_through_proxy(&cluster, delete(&cluster, b"a/"), |_| {
        attempts += 1;
        if attempts == 1 {
            return NO_SPACE;
        }
        write_keys(&cluster, [format!("a/later{attempts}")]);
        Verdict::Pass
    });
    run.assert_ended(0, &["the prefix still has 2 keys"]);
    assert_eq!((&run.report()["deleted"], &run.report()["remaining"]), (&json!(20), &json!(2)));
}

#[test]
fn a_writer_that_stays_ahead_of_the_batches_ends_the_command() {
    let cluster = Cluster::start(1);
    write_keys(&cluster, ["a/0", "a/1"]);
    let mut command = delete(&cluster, b"a/");
    // The proxy holds the first batch while it writes.
    command.arg("--timeout=3m");
    let mut is_first = true;
    let run = run_through_proxy(&cluster, command, |_| {
        if !std::mem::take(&mut is_first) {
            return Verdict::Pass;
        }
        write_keys(&cluster, numbered("a/1/", 21_000));
        NO_SPACE
    });
    run.assert_ended(1, &["another client keeps adding keys", "run the command again"]);
}
