//! Keeps web pages from using this node through the browser of somebody who can reach it.
//!
//! A page can send requests to any address, `localhost` included. Browsers then say that it is of another origin, unless the page's
//! own name was made to resolve to this node (DNS rebinding). Such a request has that name as its `Host`. Devices in the local
//! network decide where private names lead, so those are no safer than public ones.

use std::net::IpAddr;

/// Why a request is refused.
#[derive(Debug)]
pub enum Foreign<'a> {
    /// The name is not one of this node.
    Host(&'a str),
    Origin {
        origin: &'a [u8],
        host: &'a str,
    },
    /// Another site embeds the answer.
    Site,
}

#[derive(Debug)]
pub struct BrowserGuard {
    hosts: Vec<String>,
}

impl BrowserGuard {
    /// The names may have ports, which do not matter: a port may be mapped to another one.
    pub fn new(allowed_hosts: &[String]) -> Self {
        Self { hosts: allowed_hosts.iter().map(|host| relative(host_name(host)).to_owned()).collect() }
    }

    /// `authority` is that of an absolute target, which replaces `Host` (RFC 9112, section 3.2.2). `header` returns the values of
    /// the header with a name. `any_name`: a page gains nothing by DNS rebinding, because the node requires tokens, or because the
    /// request is a probe.
    pub fn check<'a, I: Iterator<Item = &'a [u8]>>(
        &self,
        authority: Option<&'a str>,
        header: impl Fn(&'static str) -> I,
        any_name: bool,
    ) -> Result<(), Foreign<'a>> {
        let first = |name| header(name).next().map(text);
        // Only HTTP/1.0 allows requests without one.
        let host = authority.or_else(|| first("host")).unwrap_or_default();
        if !any_name && !self.accepts(host_name(host)) {
            return Err(Foreign::Host(host_name(host)));
        }
        // Pages cannot change these headers (W3C Fetch Metadata).
        let site = first("sec-fetch-site");
        let is_from_other_site = matches!(site, Some("cross-site" | "same-site"));
        for origin in header("origin") {
            // A development proxy passes on the origin of its own page, and the browser says that it has called that page's origin.
            let is_proxied = |page| site == Some("same-origin") && is_loopback(host_name(page));
            let page = text(origin).split_once("://").map(|(_, page)| page).filter(|page| !page.is_empty());
            if !page.is_some_and(|page| page.eq_ignore_ascii_case(host) || is_proxied(page)) {
                return Err(Foreign::Origin { origin, host });
            }
        }
        // Images and the like are requested without an `Origin`. Links to the dashboard are allowed.
        if is_from_other_site && first("sec-fetch-dest") != Some("document") {
            return Err(Foreign::Site);
        }
        Ok(())
    }

    fn accepts(&self, name: &str) -> bool {
        // Only HTTP/1.0 may lack a name, and browsers do not speak it.
        name.is_empty()
            || is_loopback(name)
            // DNS cannot make the IP address of another site lead to this node.
            || relative(name).parse::<IpAddr>().is_ok()
            || self.hosts.iter().any(|own| own.eq_ignore_ascii_case(relative(name)))
    }
}

/// Whether no other site has caused the request. A browser shows its user's certificate also for links and forms of other sites.
pub(crate) fn is_own_request<'a>(header: impl Fn(&'static str) -> Option<&'a [u8]>) -> bool {
    match header("sec-fetch-site") {
        Some(site) => matches!(site, b"same-origin" | b"none"),
        None => header("origin").is_none(),
    }
}

fn text(value: &[u8]) -> &str {
    std::str::from_utf8(value).unwrap_or("?")
}

/// Without the port and the brackets of an IPv6 address.
pub fn host_name(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.strip_prefix('[').and_then(|address| address.strip_suffix(']')).unwrap_or(name)
}

/// Without the dot that may end a domain name.
fn relative(name: &str) -> &str {
    name.strip_suffix('.').unwrap_or(name)
}

/// Browsers resolve `localhost` and the names below it without asking DNS (RFC 6761, section 6.3).
fn is_loopback(name: &str) -> bool {
    let is_localhost =
        relative(name).rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost"));
    is_localhost || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
