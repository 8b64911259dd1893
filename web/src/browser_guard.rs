//! Keeps web pages from using this node through the browser of somebody who can reach it.
//!
//! A page can send requests to any address, `localhost` included. Browsers then say that it is of another origin, unless the page's
//! own name was made to resolve to this node (DNS rebinding). Such a request has that name as its `Host`.

use std::net::IpAddr;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue, HOST, ORIGIN};
use actix_web::HttpRequest;

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;

/// Sent by browsers, and out of reach for pages (W3C Fetch Metadata).
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

pub(crate) struct BrowserGuard {
    hosts: Vec<String>,
}

impl BrowserGuard {
    /// The names may have ports, which do not matter: a port may be mapped to another one.
    pub(crate) fn new(allowed_hosts: &[String]) -> Self {
        let names = allowed_hosts.iter().map(|host| host_name(host).to_owned());
        Self { hosts: ["localhost".to_owned()].into_iter().chain(names).collect() }
    }

    /// # Errors
    /// 421 `wrong_host` for a name that is not this node's, 403 `forbidden` for a page of another origin.
    pub(crate) fn check(&self, http: &HttpRequest) -> Result<(), Problem> {
        let checked = self.check_host(http).and_then(|host| check_origin(http.headers(), host));
        match http.method().is_safe() {
            true => checked,
            false => checked.map_err(Problem::of_write),
        }
    }

    /// Returns the host and port, as the client knows them; empty without a `Host`, which only HTTP/1.0 allows.
    fn check_host<'a>(&self, http: &'a HttpRequest) -> Result<&'a str, Problem> {
        let header = http.headers().get(HOST).map(|host| host.to_str().unwrap_or("?"));
        // An absolute target replaces the header (RFC 9112, section 3.2.2).
        let Some(host) = http.uri().authority().map(|target| target.as_str()).or(header) else {
            return Ok("");
        };
        let name = host_name(host);
        // DNS cannot make the IP address of another site lead to this node.
        if self.hosts.iter().any(|own| own.eq_ignore_ascii_case(name)) || name.parse::<IpAddr>().is_ok() {
            return Ok(host);
        }
        let detail = format!(
            "{} is not a known name of this node: use its IP address, or allow the name with --allowed-host",
            echo(name.as_bytes())
        );
        Err(Problem::new(Code::WrongHost, detail))
    }
}

/// Without the port, the brackets of an IPv6 address, and the dot that may end a domain name.
fn host_name(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    name.strip_prefix('[').and_then(|address| address.strip_suffix(']')).unwrap_or(name)
}

fn check_origin(headers: &HeaderMap, host: &str) -> Result<(), Problem> {
    for origin in headers.get_all(ORIGIN) {
        let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        if !page.is_some_and(|(_, page)| page.eq_ignore_ascii_case(host)) {
            let detail = format!(
                "the origin {} does not match the host {}; a proxy must forward the Host header",
                echo(origin.as_bytes()),
                echo(host.as_bytes())
            );
            return Err(Problem::new(Code::Forbidden, detail));
        }
    }
    // Images and the like are requested without an `Origin`. Links to the dashboard are allowed.
    let site = headers.get(SEC_FETCH_SITE).map(HeaderValue::as_bytes);
    let is_foreign = matches!(site, Some(b"cross-site" | b"same-site"));
    if is_foreign && headers.get(SEC_FETCH_DEST).is_none_or(|part| part != "document") {
        let detail = "web pages of other sites may link to this node, but not use or embed its data";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    Ok(())
}
