//! Measurements of a server whose responses the test controls.

#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use vaultdb_bench::{Access, BenchError, KeySpace, Operation, Output, Plan};

struct Request {
    /// Counts the requests of all connections, from 1.
    number: u64,
    line: String,
    body: Vec<u8>,
}

/// Returns the response; `None` closes the connection.
type Handler = dyn Fn(&Request) -> Option<Vec<u8>> + Send + Sync;

/// Runs until the process exits. Returns the address.
fn serve(handler: impl Fn(&Request) -> Option<Vec<u8>> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let handler: Arc<Handler> = Arc::new(handler);
    let numbers = Arc::new(AtomicU64::new(0));
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (handler, numbers) = (Arc::clone(&handler), Arc::clone(&numbers));
            thread::spawn(move || serve_connection(stream.unwrap(), &*handler, &numbers));
        }
    });
    address
}

fn serve_connection(mut stream: TcpStream, handler: &Handler, numbers: &AtomicU64) {
    stream.set_nodelay(true).unwrap();
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    loop {
        let (mut line, mut header, mut length) = (String::new(), String::new(), 0);
        if reader.read_line(&mut line).unwrap_or(0) == 0 {
            return;
        }
        while header != "\r\n" {
            header.clear();
            reader.read_line(&mut header).unwrap();
            if let Some(value) = header.strip_prefix("content-length: ") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        let number = numbers.fetch_add(1, Ordering::Relaxed) + 1;
        let Some(answer) = handler(&Request { number, line, body }) else { return };
        // In two pieces, as it may happen in a network.
        let (first, second) = answer.split_at(answer.len() / 2);
        if stream.write_all(first).and_then(|()| stream.write_all(second)).is_err() {
            return;
        }
    }
}

fn answer(status: u16, body: &str) -> Option<Vec<u8>> {
    Some(format!("HTTP/1.1 {status} x\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes())
}

fn problem(status: u16, code: &str) -> Option<Vec<u8>> {
    answer(status, &format!("{{\"code\":\"{code}\",\"status\":{status}}}"))
}

fn plan(endpoint: &str) -> Plan {
    Plan {
        endpoints: vec![endpoint.to_owned()],
        connections: vec![4],
        keys: KeySpace { count: 1_000, seed: 1, zipf_theta: None },
        value_bytes: 10,
        duration: Duration::from_millis(500),
        warmup: Duration::ZERO,
        request_timeout: Duration::from_secs(5),
        ..Plan::default()
    }
}

/// Returns the only run of the plan, and whether a request succeeded.
fn measure(plan: &Plan) -> (Value, bool) {
    let mut out = Vec::new();
    let succeeded = vaultdb_bench::run(plan, &Access::default(), Output::Json, &mut out).unwrap();
    let document: Value = serde_json::from_slice(&out).unwrap();
    assert_eq!(document["runs"].as_array().unwrap().len(), 1);
    let run = document["runs"][0].clone();
    assert_eq!(number(&run, "requests"), number(&run, "successes") + number(&run, "errors"), "{run}");
    let by_code: u64 = run["errors_by_code"].as_object().unwrap().values().map(|n| n.as_u64().unwrap()).sum();
    assert_eq!(number(&run, "errors"), by_code, "{run}");
    (run, succeeded)
}

fn number(run: &Value, field: &str) -> u64 {
    run[field].as_u64().unwrap_or_else(|| panic!("{field} in {run}"))
}

/// A server that stalls once for 200 ms, in the middle of the run.
fn stalling_server() -> String {
    const STALL: Duration = Duration::from_millis(200);
    let stalled = Mutex::new(());
    serve(move |request| {
        // All other requests wait, too.
        let _guard = stalled.lock().unwrap();
        if request.number == 300 {
            thread::sleep(STALL);
        }
        answer(200, "{\"revision\":1}")
    })
}

/// Latency includes the time since a request was due.
#[test]
fn a_stall_is_fully_visible_in_an_open_loop() {
    let open = Plan { rate_per_s: Some(1_000), duration: Duration::from_secs(1), ..plan(&stalling_server()) };
    let (run, _) = measure(&open);
    // A fifth of the requests was due during the stall and waited for half of it on average.
    assert!(number(&run, "latency_us_p99") >= 150_000, "{run}");
    assert!(number(&run, "latency_us_p90") >= 50_000, "{run}");
    assert!(number(&run, "requests") + number(&run, "unsent") == 1_000, "{run}");
}

/// It only affects one request per connection. This contrast makes the previous test meaningful.
#[test]
fn a_stall_is_hardly_visible_in_a_closed_loop() {
    let (run, _) = measure(&Plan { duration: Duration::from_secs(1), ..plan(&stalling_server()) });
    assert!(number(&run, "latency_us_max") >= 190_000, "{run}");
    assert!(number(&run, "latency_us_p90") < number(&run, "latency_us_max") / 4, "{run}");
}

/// Requests that could not be sent in time are counted.
#[test]
fn an_open_loop_keeps_its_rate() {
    let open = Plan { rate_per_s: Some(400), ..plan(&serve(|_| answer(200, "{}"))) };
    let (run, succeeded) = measure(&open);
    assert!(succeeded);
    assert_eq!(number(&run, "requests") + number(&run, "unsent"), 200, "{run}");
    // How many are late depends on the machine, but the four connections go on after their first requests.
    assert!(number(&run, "requests") > 4, "{run}");

    // A server that never responds blocks the only connection.
    let silent = serve(|_| {
        thread::park();
        None
    });
    let stuck = Plan {
        connections: vec![1],
        request_timeout: Duration::from_secs(1),
        ..Plan { endpoints: vec![silent], ..open }
    };
    let (run, succeeded) = measure(&stuck);
    assert!(!succeeded);
    assert_eq!((number(&run, "requests"), number(&run, "unsent")), (1, 199), "{run}");
    assert_eq!(run["errors_by_code"]["timeout"], 1, "{run}");
}

/// After an error the connection continues or is established again.
#[test]
fn errors_are_counted_by_code() {
    let closed = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&closed);
    let endpoint = serve(move |request| match request.number % 8 {
        0 => problem(429, "overloaded"),
        1 => problem(503, "no_leader"),
        2 => problem(504, "outcome_unknown"),
        3 => answer(404, ""),
        4 => {
            counter.fetch_add(1, Ordering::Relaxed);
            None
        }
        5 => Some(b"SSH-2.0-x\r\n\r\n".to_vec()),
        _ => answer(200, "{\"revision\":1}"),
    });
    let (run, succeeded) = measure(&plan(&endpoint));
    assert!(succeeded);
    let codes = &run["errors_by_code"];
    for code in ["overloaded", "no_leader", "outcome_unknown", "http_404", "malformed", "closed"] {
        assert!(codes[code].as_u64().unwrap_or(0) > 0, "{code} in {run}");
    }
    assert!(number(&run, "successes") > 0);
    assert_eq!(codes["closed"].as_u64().unwrap(), closed.load(Ordering::Relaxed), "{run}");
}

#[test]
fn pauses_after_refusals_grow() {
    let (run, succeeded) = measure(&plan(&serve(|_| problem(503, "starting"))));
    assert!(!succeeded);
    // Pauses of 10, 20, 40, 80, 160, 320 ms: six requests a connection within half a second.
    let requests = number(&run, "requests");
    assert!((4..=4 * 8).contains(&requests), "{run}");
}

#[test]
fn connection_close_is_not_an_error() {
    let endpoint =
        serve(|_| Some(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}".to_vec()));
    let (run, _) = measure(&plan(&endpoint));
    assert!(number(&run, "successes") > 4, "{run}");
    assert_eq!(number(&run, "errors"), 0, "{run}");
}

#[test]
fn requests_may_be_larger_than_a_socket_buffer() {
    const VALUE_BYTES: usize = 8 << 20;
    let endpoint = serve(|request| match request.body.len() {
        VALUE_BYTES => answer(200, "{}"),
        other => problem(400, &format!("of_{other}_bytes")),
    });
    let (run, succeeded) = measure(&Plan { value_bytes: VALUE_BYTES, ..plan(&endpoint) });
    assert!(succeeded, "{run}");
    assert_eq!(number(&run, "errors"), 0, "{run}");
}

/// The same seed sends the same requests in the same order.
#[test]
fn requests_are_reproducible() {
    let lines = |seed| {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&seen);
        let endpoint = serve(move |request| {
            log.lock().unwrap().push(request.line.clone());
            answer(200, "{}")
        });
        let plan = Plan {
            operation: Operation::Mixed { read_percent: 50 },
            connections: vec![1],
            rate_per_s: Some(1_000),
            keys: KeySpace { count: 1_000, seed, zipf_theta: Some(0.99) },
            ..plan(&endpoint)
        };
        measure(&plan);
        let seen = seen.lock().unwrap();
        assert!(seen.len() >= 100, "{}", seen.len());
        seen[..100].to_vec()
    };
    let first = lines(1);
    assert_eq!(first, lines(1));
    assert_ne!(first, lines(2));
    let reads = first.iter().filter(|line| line.starts_with("GET /v1/kv/")).count();
    assert!((25..=75).contains(&reads), "{reads}");
}

/// Also if an attempt fails.
#[test]
fn prefill_writes_every_key_once() {
    let keys = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&keys);
    let endpoint = serve(move |request| {
        if request.line.starts_with("GET") {
            return answer(200, "v");
        }
        if request.number == 2 {
            return problem(503, "no_leader");
        }
        let pairs: Value = serde_json::from_slice(&request.body).unwrap();
        log.lock().unwrap().extend(pairs.as_object().unwrap().keys().cloned());
        answer(200, "{\"revision\":1}")
    });
    let space = KeySpace { count: 250, seed: 1, zipf_theta: None };
    let (run, _) =
        measure(&Plan { operation: Operation::Get, keys: space, prefill: true, ..plan(&endpoint) });
    assert_eq!(number(&run, "errors"), 0, "{run}");
    let mut keys = keys.lock().unwrap().clone();
    keys.sort();
    assert_eq!(keys, (0..250).map(|key| format!("_bench/{key:09}")).collect::<Vec<_>>());
}

/// With `verify`, also if it is the value of another key.
#[test]
fn a_wrong_value_is_an_error() {
    let stored = Arc::new(Mutex::new(HashMap::new()));
    let endpoint = serve(move |request| {
        let mut stored = stored.lock().unwrap();
        let Some(key) = request.line.strip_prefix("GET /v1/kv/") else {
            let pairs: HashMap<String, String> = serde_json::from_slice(&request.body).unwrap();
            stored.extend(pairs);
            return answer(200, "{\"revision\":1}");
        };
        let key = if request.number % 4 == 0 { "_bench/000000007" } else { &key[..16] };
        answer(200, &stored[key])
    });
    let space = KeySpace { count: 1_000, seed: 3, zipf_theta: None };
    let reads =
        Plan { operation: Operation::Get, keys: space, value_bytes: 100, prefill: true, ..plan(&endpoint) };
    let (run, succeeded) = measure(&Plan { verify: true, ..reads.clone() });
    assert!(succeeded && number(&run, "successes") > 0, "{run}");
    let wrong = run["errors_by_code"]["wrong_value"].as_u64().unwrap();
    assert_eq!(wrong, number(&run, "errors"), "{run}");
    // About a quarter; connections are not equally fast.
    let requests = number(&run, "requests");
    assert!((requests / 8..=requests / 2).contains(&wrong), "{run}");
    let (run, _) = measure(&reads);
    assert_eq!(number(&run, "errors"), 0, "{run}");
}

#[test]
fn an_unreachable_endpoint_fails_before_the_run() {
    let address = TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).unwrap().to_string();
    let plan = plan(&address);
    let error = vaultdb_bench::run(&plan, &Access::default(), Output::Table, &mut Vec::new()).unwrap_err();
    assert!(matches!(error, BenchError::Unreachable(_)) && error.to_string().contains(&address), "{error}");
}
