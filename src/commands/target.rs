//! What a command asks a node for.

use std::fmt;

use vaultdb_kv::member::check_address;

/// Reads `http://host:port/path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub is_tls: bool,
    /// `host:port`.
    pub address: String,
    /// Includes the query.
    pub path: String,
}

/// How a URL begins, and its default port.
fn scheme(is_tls: bool) -> (&'static str, &'static str) {
    match is_tls {
        true => ("https://", "443"),
        false => ("http://", "80"),
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", scheme(self.is_tls).0, self.address, self.path)
    }
}

impl Target {
    /// Reads `http://host[:port][/path]`, or the same with `https` if `is_tls`.
    ///
    /// # Errors
    /// A sentence that quotes the URL.
    pub fn from_url(url: &str, is_tls: bool) -> Result<Self, String> {
        let shown = url.escape_debug();
        let (prefix, default_port) = scheme(is_tls);
        let Some(rest) = url.strip_prefix(prefix) else {
            let hint = match url.split_once("://") {
                Some(("https", _)) => "; for https, give --tls-ca",
                Some(("http", _)) => {
                    "; for http, give no certificate authority, by a flag or by VAULTDB_TLS_CA"
                }
                _ => "",
            };
            return Err(format!("\"{shown}\" does not begin with {prefix}{hint}"));
        };
        if rest.contains(|c: char| c.is_control() || c.is_whitespace()) {
            return Err(format!("\"{shown}\" is not a URL"));
        }
        let (host, path) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
        let address = if has_port { host.to_owned() } else { format!("{host}:{default_port}") };
        check_address(&address).map_err(|_| format!("\"{shown}\" has no valid host and port"))?;
        Ok(Self { is_tls, address, path: path.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls() {
        let shown = |url: &str| Target::from_url(url, false).map(|target| target.to_string());
        assert_eq!(shown("http://h").as_deref(), Ok("http://h:80/"));
        assert_eq!(shown("http://[::1]:1/a/b").as_deref(), Ok("http://[::1]:1/a/b"));
        assert_eq!(shown("http://[::1]/").as_deref(), Ok("http://[::1]:80/"));
        for bad in
            ["", "h:1", "https://h", "http://", "http://:1", "http://h:x/", "http://h/a b", "http://h/\r\nX:"]
        {
            assert!(shown(bad).is_err(), "{bad:?}");
        }
        let secure = Target::from_url("https://h", true).map(|target| target.to_string());
        assert_eq!(secure.as_deref(), Ok("https://h:443/"));
        assert!(Target::from_url("http://h", true).is_err());
    }
}
