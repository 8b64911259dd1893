//! A bucket in memory behind HTTP on loopback. It has the rules of Amazon's signatures and Object Lock, and of Cloudflare's R2.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use base64::prelude::{Engine, BASE64_STANDARD};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use reqwest::Url;
use ring::hmac;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use vaultdb_kv::text::hex;
use vaultdb_kv::Sha256;

/// Objects in one page of a listing.
pub const PAGE: usize = 3;
pub const SECRET_KEY: &str = "b";

pub struct Request {
    pub method: String,
    pub path: String,
    pub query: BTreeMap<String, String>,
    pub headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

pub enum Quirk {
    /// With this status and code.
    Refuses(u16, &'static str),
    /// Closes the connection without an answer.
    HangsUp,
    /// Closes the connection after this many bytes of the body.
    BreaksAfter(usize),
    OmitsToken,
    /// Carries the request out, and responds as to a repetition of it.
    LosesAnswer,
    /// With this body, as a source of credentials does.
    Answers(String),
}

type Rule = Box<dyn FnMut(&Request) -> Option<Quirk> + Send>;

#[derive(Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Of the last upload in parts.
    pub parts: BTreeMap<u32, Vec<u8>>,
    pub rule: Option<Rule>,
}

pub struct FakeS3 {
    pub url: String,
    pub bucket: Arc<Mutex<Bucket>>,
}

impl FakeS3 {
    pub fn start(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let bucket = Arc::<Mutex<Bucket>>::default();
        let served = bucket.clone();
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                // A client may refuse the certificate, or go away.
                let _ = match tls.clone().map(|tls| ServerConnection::new(tls).unwrap()) {
                    Some(connection) => serve(StreamOwned::new(connection, socket), &served),
                    None => serve(socket, &served),
                };
            }
        });
        Self { url, bucket }
    }

    pub fn follow(&self, rule: impl FnMut(&Request) -> Option<Quirk> + Send + 'static) {
        self.bucket.lock().rule = Some(Box::new(rule));
    }
}

/// One request for each connection.
fn serve(socket: impl Read + Write, bucket: &Mutex<Bucket>) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    let request = read_request(&mut socket)?;
    let mut bucket = bucket.lock();
    let quirk = bucket.rule.as_mut().and_then(|rule| rule(&request));
    let (status, header, body) = match quirk {
        Some(Quirk::HangsUp) => return Ok(()),
        Some(Quirk::Refuses(status, code)) => refusal(status, code),
        Some(Quirk::Answers(ref text)) => (200, String::new(), text.clone().into()),
        _ if !is_signed(&request) => refusal(403, "SignatureDoesNotMatch"),
        Some(Quirk::LosesAnswer) => {
            bucket.answer(request, true);
            refusal(404, "NoSuchUpload")
        }
        _ => bucket.answer(request, !matches!(quirk, Some(Quirk::OmitsToken))),
    };
    drop(bucket);
    let sent = if let Some(Quirk::BreaksAfter(bytes)) = quirk { bytes.min(body.len()) } else { body.len() };
    let (socket, length) = (socket.get_mut(), body.len());
    write!(socket, "HTTP/1.1 {status} -\r\nContent-Length: {length}\r\nConnection: close\r\n{header}\r\n")?;
    socket.write_all(&body[..sent])?;
    socket.flush()
}

fn read_request(socket: &mut impl BufRead) -> io::Result<Request> {
    let head = socket.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head: Vec<_> = head.collect::<io::Result<_>>()?;
    let first: Vec<_> = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.split(' ').collect();
    let url = Url::parse(&format!("http://s3{}", first[1])).unwrap();
    let headers = head.iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |bytes| bytes.parse().unwrap())];
    socket.read_exact(&mut body)?;
    Ok(Request {
        method: first[0].to_owned(),
        path: url.path().to_owned(),
        query: url.query_pairs().into_owned().collect(),
        headers,
        body,
    })
}

/// Checks Signature Version 4 as Amazon S3 does: it must cover the body, `Host`, `Content-MD5` and every `x-amz-*` header.
fn is_signed(Request { method, path, query, headers, body }: &Request) -> bool {
    let field = |name| headers["authorization"].split_once(name).unwrap().1.split(',').next().unwrap();
    let scope = field("Credential=").split_once('/').unwrap().1;
    let names = field("SignedHeaders=");
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let pairs =
        query.iter().map(|(name, value)| format!("{name}={}", String::from_iter(value.bytes().map(escape))));
    let query = Vec::from_iter(pairs).join("&");
    let lines = String::from_iter(names.split(';').flat_map(|name| [name, ":", &headers[name], "\n"]));
    let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{}", hex(&Sha256::of(body)));
    let text =
        format!("AWS4-HMAC-SHA256\n{}\n{scope}\n{}", headers["x-amz-date"], hex(&Sha256::of(canonical)));
    let signature =
        scope.split('/').chain([&*text]).fold(format!("AWS4{SECRET_KEY}").into_bytes(), |key, part| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        });
    let must_be_signed =
        |name: &&String| ["host", "content-md5"].contains(&&***name) || name.starts_with("x-amz-");
    headers.keys().filter(must_be_signed).all(|name| names.split(';').any(|signed| signed == name))
        && hex(&signature) == field("Signature=")
}

/// The status, lines of the head, and the body.
type Answer = (u16, String, Vec<u8>);

fn refusal(status: u16, code: &str) -> Answer {
    (status, String::new(), format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into())
}

fn checksum(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(Md5::digest(bytes))
}

impl Bucket {
    fn answer(&mut self, request: Request, has_tokens: bool) -> Answer {
        let Request { method, path, query, headers, body } = request;
        let key = path.strip_prefix("/bucket/").unwrap_or_default().to_owned();
        let text = match &*method {
            "PUT" if headers.get("content-md5") != Some(&checksum(&body)) => {
                return refusal(400, "InvalidDigest")
            }
            "PUT" if self.objects.contains_key(&key) => return refusal(403, "ObjectLocked"),
            "PUT" => {
                match query.get("partNumber") {
                    Some(number) => self.parts.insert(number.parse().unwrap(), body),
                    None => self.objects.insert(key, body),
                };
                String::new()
            }
            "POST" if query.contains_key("uploads") => {
                self.parts.clear();
                "<Result><UploadId>1</UploadId></Result>".into()
            }
            "POST" if query.contains_key("uploadId") => {
                if self.parts.values().rev().skip(1).any(|part| part.len() != self.parts[&1].len()) {
                    return refusal(400, "InvalidPart");
                }
                self.objects.insert(key, self.parts.values().cloned().collect::<Vec<_>>().concat());
                "<Result><ETag>1</ETag></Result>".into()
            }
            "POST" if query.contains_key("delete") => {
                let body = String::from_utf8(body).unwrap();
                let keys = body.split("<Key>").skip(1).map(|rest| rest.split('<').next().unwrap());
                let reason = "<Code>AccessDenied</Code><Message>object protected by object lock</Message>";
                let errors: Vec<_> =
                    keys.map(|key| format!("<Error><Key>{key}</Key>{reason}</Error>")).collect();
                format!("<DeleteResult>{}</DeleteResult>", errors.concat())
            }
            "GET" if query.contains_key("list-type") => self.listing(&query, has_tokens),
            "GET" => return self.object(&key, &headers),
            _ => String::new(),
        };
        (200, "ETag: 1\r\n".into(), text.into())
    }

    fn object(&self, key: &str, headers: &BTreeMap<String, String>) -> Answer {
        let Some(object) = self.objects.get(key) else { return refusal(404, "NoSuchKey") };
        let (tag, size) = (checksum(object), object.len());
        if headers.get("if-match").is_some_and(|wanted| *wanted != tag) {
            return refusal(412, "PreconditionFailed");
        }
        let Some(range) = headers.get("range") else {
            return (200, format!("ETag: {tag}\r\n"), object.clone());
        };
        let first: usize = range.split(['=', '-']).nth(1).unwrap().parse().unwrap();
        let head = format!("ETag: {tag}\r\nContent-Range: bytes {first}-{}/{size}\r\n", size - 1);
        (206, head, object[first..].to_vec())
    }

    fn listing(&self, query: &BTreeMap<String, String>, has_tokens: bool) -> String {
        let token = query.get("continuation-token").map(|token| BASE64_STANDARD.decode(token).unwrap());
        let continued = token.map(|key| String::from_utf8(key).unwrap());
        let after = continued.as_ref().or(query.get("start-after"));
        let mut keys =
            self.objects.keys().filter(|key| key.starts_with(&query["prefix"]) && Some(*key) > after);
        let page: Vec<_> = keys.by_ref().take(PAGE).collect();
        let is_truncated = keys.next().is_some();
        let mut text = format!("<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>");
        if is_truncated && has_tokens {
            let token = BASE64_STANDARD.encode(page[PAGE - 1]);
            text += &format!("<NextContinuationToken>{token}</NextContinuationToken>");
        }
        for key in page {
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            text += &format!(
                "<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>",
                self.objects[key].len()
            );
        }
        text + "</ListBucketResult>"
    }
}
