//! A response, and the checks that many tests make of one.

use serde_json::Value;

#[derive(Debug, Clone)]
pub struct Response {
    pub status: u16,
    /// In the order of arrival, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.headers.iter().filter(|(n, _)| n.eq_ignore_ascii_case(name));
        let first = found.next().map(|(_, value)| value.as_str());
        assert!(found.next().is_none(), "{name} appears twice in {self:?}");
        first
    }

    /// Panics if a body that claims to be text or JSON is not UTF-8.
    pub fn text(&self) -> String {
        let is_text = self
            .header("content-type")
            .is_some_and(|media| media.starts_with("text/") || media.contains("json"));
        assert!(!is_text || std::str::from_utf8(&self.body).is_ok(), "not UTF-8: {self:?}");
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON; panics with the body if it is invalid.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("not JSON ({error}): {} {:?}", self.status, self.text()))
    }

    /// The `code` of an error; empty if there is none.
    pub fn code(&self) -> String {
        self.field("code")
    }

    /// The `applied` of an error; empty if there is none.
    pub fn applied(&self) -> String {
        self.field("applied")
    }

    fn field(&self, name: &str) -> String {
        serde_json::from_slice::<Value>(&self.body)
            .ok()
            .and_then(|json| json.get(name)?.as_str().map(str::to_owned))
            .unwrap_or_default()
    }

    /// Checks the headers that every answer of the fake node has.
    pub fn check_common_headers(&self) {
        assert_eq!(self.header("vault-node"), Some("node0"), "{self:?}");
        for name in ["vault-term", "vault-revision"] {
            let value = self.header(name).unwrap_or_else(|| panic!("no {name}: {self:?}"));
            assert!(value.parse::<u64>().is_ok(), "{name}: {value}");
        }
        assert_eq!(self.header("cache-control"), Some("no-store"));
    }

    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/json"));
        self.json()
    }

    /// Checks that the answer is this error, and what holds for every error.
    pub fn problem(&self, status: u16, code: &str) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let json = self.json();
        assert_eq!(json["code"], code, "{json}");
        assert_eq!(json["status"], status, "{json}");
        assert_eq!(json["type"], format!("urn:vaultdb:error:{code}"), "{json}");
        for field in ["title", "detail"] {
            assert!(json[field].as_str().is_some_and(|text| !text.is_empty()), "{json}");
        }
        let retry_ms = json.get("retry_after_ms").map(|ms| ms.as_u64().unwrap());
        let retry_s = self.header("retry-after").map(|s| s.parse::<u64>().unwrap());
        assert_eq!(retry_ms.map(|ms| ms.div_ceil(1_000)), retry_s, "{self:?}");
        assert_eq!(retry_ms.is_some(), matches!(status, 429 | 503), "{self:?}");
        json
    }
}
