//! Requests to a server that gives scripted answers.

use std::future::Future;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use vaultdb_client::{
    Client, ClientError, Credentials, ErrorKind, JoinRequest, JoinResponse, Limits, Method, Response,
};
use vaultdb_kv::Versions;

/// Serves one request, and returns its head and body as text.
fn serve(answer: &str) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = listener.local_addr().expect("address").to_string();
    let answer = answer.to_owned();
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("accept");
        let mut request = BufReader::new(stream.try_clone().expect("clone"));
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(request.read_line(&mut head).expect("read"), 0, "the head ends early: {head}");
        }
        let lowercase = head.to_lowercase();
        let length = lowercase.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().expect("a length"))];
        request.read_exact(&mut body).expect("body");
        stream.write_all(answer.as_bytes()).expect("answer");
        head + &String::from_utf8(body).expect("text")
    });
    (address, server)
}

fn answer(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime").block_on(work)
}

fn client() -> Client {
    Client::new(Limits::default(), Credentials::default())
}

fn get(answer: &str, limits: Limits) -> Result<Vec<u8>, ErrorKind> {
    let (address, server) = serve(answer);
    let result = block_on(Client::new(limits, Credentials::default()).get(&address, "/x?y=1"));
    assert!(server.join().expect("the server ends").starts_with("GET /x?y=1 HTTP/1.1\r\n"));
    result.map_err(|error| {
        assert!(error.to_string().starts_with(&format!("{address}: ")), "{error}");
        error.kind
    })
}

#[test]
fn join_sends_json_and_reads_the_answer() {
    let (address, server) = serve(&answer("200 OK", r#"{"cluster_id":"c","id":7,"name":"n","revision":3}"#));
    let request = JoinRequest {
        name: "n".into(),
        addr: "h:1".into(),
        http_addr: "h:2".into(),
        instance: Some("i".into()),
        learner: false,
        versions: Versions { oldest: 1, newest: 2 },
    };
    let joined = block_on(client().join(&address, &request));
    assert_eq!(joined, Ok(JoinResponse { cluster_id: "c".into(), id: 7 }));
    let sent = server.join().expect("the server ends");
    assert!(sent.starts_with("POST /join HTTP/1.1\r\n"), "{sent}");
    let body = r#"{"id":"n","addr":"h:1","http_addr":"h:2","instance":"i","learner":false,"versions":{"oldest":1,"newest":2}}"#;
    assert!(sent.ends_with(body), "{sent}");
}

#[test]
fn an_error_tells_code_and_message() {
    let problem =
        r#"{"title":"No leader","status":503,"code":"no_leader","detail":"an election is under way"}"#;
    let error = get(&answer("503 Service Unavailable", problem), Limits::default()).expect_err("503");
    assert_eq!(error.to_string(), "503 no_leader: an election is under way");
    assert!(matches!(error, ErrorKind::Status { status: 503, code: Some(code), .. } if code == "no_leader"));

    let text = get(&answer("503 Service Unavailable", "[-]store\nslow\n"), Limits::default());
    assert_eq!(text.expect_err("503").to_string(), "503 [-]store slow");

    // `send` leaves the status to its caller.
    let (address, _server) = serve(&answer("404 Not Found", "{}"));
    let sent = block_on(client().send(&address, Method::DELETE, "/", Vec::new()));
    assert_eq!(
        sent,
        Ok(Response { status: 404, etag: None, lineage: None, lease: None, body: b"{}".to_vec() })
    );
}

#[test]
fn an_incomplete_answer_is_an_error() {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    for whole in [answer("200 OK", "abc"), chunked.to_owned()] {
        assert_eq!(get(&whole, Limits::default()), Ok(b"abc".to_vec()));
        for end in 0..whole.len() - 2 {
            let cut = get(&whole[..end], Limits::default());
            assert!(matches!(cut, Err(ErrorKind::NoAnswer(_))), "{:?}: {cut:?}", &whole[..end]);
        }
    }
    assert!(get("SSH-2.0-x 200\r\n", Limits::default()).is_err());
}

#[test]
fn an_answer_over_the_limit_is_an_error() {
    let limits = |body_bytes_max| Limits { body_bytes_max, ..Limits::default() };
    assert_eq!(get(&answer("200 OK", "abcd"), limits(4)), Ok(b"abcd".to_vec()));
    let refused = get(&answer("200 OK", "abcde"), limits(4));
    assert_eq!(refused, Err(ErrorKind::Unexpected("longer than 4 bytes".into())));
}

#[test]
fn a_broken_response_is_described_without_the_state_of_the_parser() {
    let closed = "the connection was closed before the response was complete";
    for (response, reason) in [
        ("", closed),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc", closed),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n", closed),
        ("SSH-2.0\r\n", "the response is not HTTP/1.1"),
    ] {
        assert_eq!(get(response, Limits::default()), Err(ErrorKind::NoAnswer(reason.into())), "{response:?}");
    }
}

#[test]
fn silence_ends_at_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = listener.local_addr().expect("address").to_string();
    let limits = Limits { idle_timeout: Duration::from_millis(50), ..Limits::default() };
    let client = Client::new(limits, Credentials::default());
    let kind = ErrorKind::NoAnswer("no response within 50ms".into());
    let silence = Some(ClientError { address: address.clone(), kind });
    assert_eq!(block_on(client.with_timeout(Duration::from_millis(50)).status(&address)).err(), silence);
    assert_eq!(block_on(client.download(&address, "/")).err(), silence);
}

#[test]
fn nobody_listens() {
    let address = TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("address").to_string();
    let refused = block_on(client().status(&address)).expect_err("refused");
    assert_eq!(refused.to_string(), format!("{address}: connection refused"));
    assert!(matches!(refused.kind, ErrorKind::Unreachable(_)));
}

/// What a download yields before its end or its error.
fn download(answer: &str) -> (Vec<u8>, Option<ErrorKind>) {
    let (address, _server) = serve(answer);
    block_on(async {
        let mut body = Vec::new();
        let mut download = match client().download(&address, "/").await {
            Ok(download) => download,
            Err(error) => return (body, Some(error.kind)),
        };
        loop {
            match download.next_piece().await {
                Ok(Some(piece)) => body.extend_from_slice(&piece),
                Ok(None) => return (body, None),
                Err(error) => return (body, Some(error.kind)),
            }
        }
    })
}

#[test]
fn a_download_has_an_end() {
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    assert_eq!(download(&format!("{head}3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n")), (b"abcde".to_vec(), None));
    let (body, error) = download(&format!("{head}3\r\nabc\r\n2\r\nd"));
    assert!(body.starts_with(b"abc") && matches!(error, Some(ErrorKind::NoAnswer(_))), "{error:?}");
    let (_, error) = download(&answer("503 Service Unavailable", r#"{"code":"no_leader","detail":"none"}"#));
    assert_eq!(error.expect("503").to_string(), "503 no_leader: none");
}
