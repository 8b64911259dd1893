//! Web pages of other origins, in a real browser on the machine of a node, can neither read from the node nor write to it.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::support::browser::{self, Browser};
use crate::support::{eventually, Cluster, Plan, Request};

const SECRET: &str = "batman";
/// The smallest picture.
const GIF: &[u8] = b"GIF89a\x01\0\x01\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\0;";
const REFUSED_LIMIT: Duration = Duration::from_secs(60);

/// Returns what the page has read from the node. The last write is that of a form, whose name and value enclose an equals sign.
const ATTACK: &str = r#"(async () => {
  const nothing = () => '';
  const read = (mode) => fetch('NODE/key/secret', { mode }).then((answer) => answer.text(), nothing);
  const write = (mode) => fetch('NODE/key', { method: 'POST', mode, body: `{"${mode}":"1"}` }).then(nothing, nothing);
  const event = (target, name) => new Promise((done) => {
    target.addEventListener(name, () => done(name));
    target.addEventListener('error', () => done(''));
  });
  const found = [await read('cors'), await read('no-cors'), await write('cors'), await write('no-cors')];
  const image = new Image();
  image.src = 'NODE/v1/kv/picture';
  found.push(await event(image, 'load'));
  const source = new EventSource('NODE/v1/events');
  found.push(await event(source, 'open'));
  source.close();
  document.body.innerHTML = `<iframe name="frame"></iframe>
    <form method="post" enctype="text/plain" action="NODE/key" target="frame"><input name='{"form' value='":"1"}'></form>`;
  document.forms[0].submit();
  return found.join('');
})()"#;
const WRITES: u64 = 3;

/// Serves an empty page to everybody, until the process ends. Returns the port.
fn serve_page() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // Browsers also open connections that they do not use yet.
            thread::spawn(move || send_page(stream));
        }
    });
    port
}

fn send_page(mut stream: TcpStream) {
    let head = BufReader::new(&stream).lines().map_while(Result::ok);
    head.take_while(|line| !line.is_empty()).for_each(drop);
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close";
    // Fails if the browser did not need the connection.
    let _ = write!(stream, "{head}\r\n\r\n<!doctype html><title>page</title><body>");
}

fn open(browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/"));
    let is_open = format!("location.origin === '{origin}' && document.readyState === 'complete'");
    browser.wait(&format!("{origin} is open"), &is_open, "location.href");
}

/// Writes to `/key` that the node refused because of their origin.
fn refused_writes(cluster: &Cluster) -> u64 {
    let series = "vaultdb_http_requests_total{route=\"/key\",method=\"POST\",status=\"403\"} ";
    let metrics = cluster.ask(0, &Request::get("/metrics")).text();
    metrics.lines().find_map(|line| line.strip_prefix(series)).map_or(0, |count| count.parse().unwrap())
}

#[test]
fn cannot_use_a_node_on_localhost() {
    let Some(mut browser) = browser::start("web pages of other origins", &[]) else { return };
    let dir = tempfile::tempdir().unwrap();
    let audit_log = dir.path().join("audit.log");
    let flags = vec![format!("--audit-log={}", audit_log.display())];
    let cluster = Cluster::start_plan(&Plan { flags, ..Plan::nodes(1) });
    cluster.must_put(0, "secret", SECRET);
    assert_eq!(cluster.ask(0, &Request::put("/v1/kv/picture", GIF)).status, 200);
    let (page, node) = (serve_page(), cluster.port(0));

    // Another port of the same host is another origin, too.
    for (site, refused) in [("localhost", WRITES), ("site.example.com", 2 * WRITES)] {
        open(&mut browser, &format!("http://{site}:{page}"));
        let found = browser.eval(&ATTACK.replace("NODE", &format!("http://localhost:{node}")));
        assert_eq!(found, "", "read by {site}");
        eventually("all writes have reached the node", REFUSED_LIMIT, || match refused_writes(&cluster) {
            count if count == refused => Ok(()),
            count => Err(format!("{count} of {refused} were refused")),
        });
    }

    // The name of the page leads to the node, so that the browser takes both for one origin (DNS rebinding).
    open(&mut browser, &format!("http://site.example.com:{node}"));
    for request in ["'/key/secret'", r#"'/key', { method: 'POST', body: '{"rebound":"1"}' }"#] {
        let answer: Value = browser.eval(&format!("fetch({request}).then((answer) => answer.json())"));
        assert_eq!(answer["code"], "wrong_host", "{request}: {answer}");
    }
    let keys: Vec<String> = cluster.list(0, "linearizable").1.into_keys().collect();
    assert_eq!(keys, ["picture", "secret"]);
    eventually("the audit log has all refused writes", REFUSED_LIMIT, || {
        let text = std::fs::read_to_string(&audit_log).unwrap();
        let count = |status: &str| text.lines().filter(|l| l.contains("POST") && l.contains(status)).count();
        match (count("\"status\":403"), count("\"status\":421")) {
            // The browser repeats what was misdirected (RFC 9110, section 15.5.20).
            (6, 1..) => Ok(()),
            counts => Err(format!("{counts:?} in {text}")),
        }
    });
}
