//! Keeps web pages from using this node through the browser of somebody who can reach it.
//!
//! A page can send requests to any address, `localhost` included. Browsers then say that it is of another origin, unless the page's
//! own name was made to resolve to this node (DNS rebinding). Such a request has that name as its `Host`.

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
        let names = allowed_hosts.iter().map(|host| host_name(host).to_owned());
        Self { hosts: ["localhost".to_owned()].into_iter().chain(names).collect() }
    }

    /// `authority` is that of an absolute target, which replaces `Host` (RFC 9112, section 3.2.2). `header` returns the values of
    /// the header with a name.
    pub fn check<'a, I: Iterator<Item = &'a [u8]>>(
        &self,
        authority: Option<&'a str>,
        header: impl Fn(&'static str) -> I,
    ) -> Result<(), Foreign<'a>> {
        let first = |name| header(name).next().map(text);
        // Only HTTP/1.0 allows requests without one.
        let host = authority.or_else(|| first("host"));
        if let Some(name) = host.map(host_name).filter(|name| !self.is_own(name)) {
            return Err(Foreign::Host(name));
        }
        let host = host.unwrap_or_default();
        for origin in header("origin") {
            if !text(origin).split_once("://").is_some_and(|(_, page)| page.eq_ignore_ascii_case(host)) {
                return Err(Foreign::Origin { origin, host });
            }
        }
        // Images and the like are requested without an `Origin`, but with these headers, which pages cannot change (W3C Fetch
        // Metadata). Links to the dashboard are allowed.
        if matches!(first("sec-fetch-site"), Some("cross-site" | "same-site"))
            && first("sec-fetch-dest") != Some("document")
        {
            return Err(Foreign::Site);
        }
        Ok(())
    }

    fn is_own(&self, name: &str) -> bool {
        // DNS cannot make the IP address of another site lead to this node.
        self.hosts.iter().any(|own| own.eq_ignore_ascii_case(name)) || name.parse::<IpAddr>().is_ok()
    }
}

fn text(value: &[u8]) -> &str {
    std::str::from_utf8(value).unwrap_or("?")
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
