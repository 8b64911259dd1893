//! A node behind a real nginx: with a plain `proxy_pass`, and with the setup in docs/operate/proxy.md.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;

use crate::support::commands::{fails, input, succeeds};
use crate::support::{eventually, ports, skip, vaultdb, Cluster};

const WAIT_MAX: Duration = Duration::from_secs(30);

pub struct Nginx {
    process: Child,
    pub port: u16,
    dir: TempDir,
}

impl Nginx {
    /// `setup` listens on 127.0.0.1:8080. Without nginx, the test is reported as skipped.
    pub fn start(setup: &str) -> Option<Self> {
        let (dir, port) = (tempfile::tempdir().unwrap(), ports::free());
        let setup = setup.replace("127.0.0.1:8080", &format!("127.0.0.1:{port}"));
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};"));
        let process = "daemon off; master_process off; pid pid; events {}";
        let file = dir.path().join("nginx.conf");
        fs::write(&file, format!("{process} http {{ access_log off; {} {setup} }}", paths.join(" ")))
            .unwrap();
        let spawn = |program| {
            Command::new(program).args(["-e", "stderr", "-p"]).arg(dir.path()).arg("-c").arg(&file).spawn()
        };
        let process = spawn("nginx").or_else(|_| spawn("/usr/sbin/nginx"));
        let process = process.inspect_err(|error| skip("a test with nginx", &error.to_string())).ok()?;
        let nginx = Self { process, port, dir };
        eventually("nginx listens", WAIT_MAX, || nginx.connect().map_err(|error| error.to_string()));
        Some(nginx)
    }

    fn connect(&self) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(WAIT_MAX)).map(|()| stream)
    }

    fn client(&self, args: &[&str]) -> Command {
        let mut command = vaultdb();
        command.args(args).env("VAULTDB_ENDPOINTS", format!("127.0.0.1:{}", self.port));
        command.current_dir(self.dir.path());
        command
    }

    /// Sends a request without a body. Returns a function that reads up to the next line that contains a text.
    fn send(&self, request: &str, header: &str) -> impl FnMut(&str) -> String + use<> {
        let mut stream = self.connect().unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost:8080\r\n{header}\r\n\r\n").unwrap();
        let mut lines = BufReader::new(stream).lines();
        move |text| lines.by_ref().map(Result::unwrap).find(|line| line.contains(text)).unwrap()
    }

    /// Events must arrive while the stream is open, and long before they fill a buffer.
    fn check_streams(&self) {
        let mut watch = self.send("GET /v1/watch?prefix=a/", "Accept: */*");
        assert_eq!(watch("HTTP/"), "HTTP/1.1 200 OK");
        watch("event: progress");
        succeeds(&mut self.client(&["put", "a//../b", "seen"]));
        assert!(watch("seen").starts_with(r#"data: {"key":"a//../b""#));
        let printed = succeeds(&mut self.client(&["watch", "a/", "--since", "1", "--count", "1"]));
        assert_eq!(String::from_utf8(printed).unwrap(), "2 set a//../b = seen\n");
        self.send("GET /v1/cluster", "Accept: text/event-stream")("data: ");
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // It may have exited by itself.
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

#[test]
fn watches_work_behind_a_plain_proxy_pass_and_backups_name_the_missing_line() {
    let cluster = Cluster::start(1);
    // The default before nginx 1.29.7.
    let location = format!("proxy_pass http://localhost:{}; proxy_http_version 1.0;", cluster.port(0));
    let Some(nginx) =
        Nginx::start(&format!("server {{ listen 127.0.0.1:8080; location / {{ {location} }} }}"))
    else {
        return;
    };
    nginx.check_streams();
    fails(&mut nginx.client(&["backup", "save", "file"]), 1, &["proxy_http_version 1.1;"]);
}

#[test]
fn the_documented_setup_passes_everything_on() {
    let cluster = Cluster::start(1);
    let (_, rest) = include_str!("../../../docs/operate/proxy.md").split_once("```nginx").unwrap();
    let (setup, _) = rest.split_once("```").unwrap();
    let node = format!("server 127.0.0.1:{};", cluster.port(0));
    let own = setup.lines().map(|line| if line.starts_with("    server ") { node.as_str() } else { line });
    let Some(nginx) = Nginx::start(&Vec::from_iter(own).join("\n")) else { return };
    nginx.check_streams();

    let (key, value) = ("é".repeat(2_048), vec![7; 3 << 19]);
    succeeds(nginx.client(&["put", &key, "-"]).stdin(input(&value)));
    assert!(succeeds(&mut nginx.client(&["get", &key])) == value);
    succeeds(&mut nginx.client(&["backup", "save", "file"]));
    assert_eq!(nginx.send("DELETE /v1/kv/x", "Origin: http://localhost:8080")("HTTP/"), "HTTP/1.1 200 OK");
}
