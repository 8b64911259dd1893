//! A value as it was written, and its conversion to the type of a setting.
//!
//! Every conversion error quotes the value on one line.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use vaultdb_kv::member::{check_address, check_address_form, check_node_name};
use vaultdb_kv::text::trim;
use vaultdb_kv::units::{parse_duration, parse_size};
use vaultdb_kv::{BadInput, ClientCertGrants, Consistency, JoinToken};

use crate::jwt_issuers::{parse_others, JwtIssuer};

/// An error quotes at most this many characters of a value.
const QUOTED_CHARS_MAX: usize = 80;

const LOG_LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// These turn off a setting that names a file, a place or keys. A tool that reads YAML may have made `false` of `off`.
const OFF: [&str; 4] = ["off", "false", "no", "none"];

pub(crate) enum Raw {
    /// The text of a flag, a variable, `config set`, or a string in a file. They share a variant, so a text means the same in all of them.
    Text(OsString),
    /// Any other value of a file.
    Toml(toml::Value),
}

impl From<toml::Value> for Raw {
    fn from(value: toml::Value) -> Self {
        match value {
            toml::Value::String(text) => Raw::Text(text.into()),
            other => Raw::Toml(other),
        }
    }
}

fn quote(value: &str) -> String {
    let mut quoted: String = value.chars().take(QUOTED_CHARS_MAX).collect();
    if quoted.len() < value.len() {
        quoted.push('…');
    }
    format!("\"{}\"", one_line(&quoted))
}

/// Escapes control characters.
pub(crate) fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            line.extend(c.escape_debug());
        } else {
            line.push(c);
        }
    }
    line
}

/// Formats a value of a file roughly as it is written there.
fn shown(value: &toml::Value) -> String {
    match value {
        toml::Value::String(value) => value.clone(),
        toml::Value::Integer(value) => value.to_string(),
        toml::Value::Float(value) => value.to_string(),
        toml::Value::Boolean(value) => value.to_string(),
        toml::Value::Datetime(value) => value.to_string(),
        toml::Value::Array(values) => {
            format!("[{}]", values.iter().map(shown).collect::<Vec<_>>().join(", "))
        }
        toml::Value::Table(_) => "{…}".into(),
    }
}

/// `u64::from_str` would accept a plus sign.
fn parse_digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.bytes().all(|b| b.is_ascii_digit()))
}

fn parse_millis(text: &str) -> Option<u64> {
    parse_digits(text).or_else(|| u64::try_from(parse_duration(text).ok()?.as_millis()).ok())
}

/// `:11000` stands for `localhost:11000`.
fn parse_address(text: &str) -> Result<String, String> {
    let address = if text.starts_with(':') { format!("localhost{text}") } else { text.to_owned() };
    check_address(&address).map_err(|error| error.to_string())?;
    Ok(address)
}

impl Raw {
    fn wrong(&self, expected: &str) -> String {
        let value = match self {
            Raw::Text(value) => quote(&value.to_string_lossy()),
            Raw::Toml(value) => quote(&shown(value)),
        };
        format!("{value} is not {expected}")
    }

    fn text(&self) -> Result<&str, String> {
        match self {
            Raw::Text(value) => value.to_str().map(trim).ok_or_else(|| self.wrong("UTF-8 text")),
            Raw::Toml(_) => Err(self.wrong("a string")),
        }
    }

    /// A path may have any bytes, except in a file. Surrounding space stays: only the disk tells whether it is part of the name.
    pub(crate) fn path(&self) -> Result<PathBuf, String> {
        match self {
            Raw::Text(value) if value.is_empty() => Err(self.wrong("a path")),
            Raw::Text(value) => Ok(value.into()),
            Raw::Toml(_) => Err(self.wrong("a string")),
        }
    }

    fn is_off(&self) -> bool {
        self.text().is_ok_and(|text| OFF.iter().any(|off| off.eq_ignore_ascii_case(text)))
    }

    /// Parses a path, or returns `None` if the setting is turned off.
    pub(crate) fn file(&self) -> Result<Option<PathBuf>, String> {
        if self.is_off() {
            return Ok(None);
        }
        self.path().map(Some)
    }

    /// Returns a text that is parsed only when it is used. A file may have it as a number or a date.
    pub(crate) fn line(&self) -> Result<Option<String>, String> {
        self.required_line().map(Some)
    }

    pub(crate) fn required_line(&self) -> Result<String, String> {
        let text = match self {
            Raw::Toml(value) if value.is_integer() || value.is_datetime() => shown(value),
            _ => self.text()?.to_owned(),
        };
        let is_line = !text.is_empty() && !text.contains(char::is_control);
        is_line.then_some(text).ok_or_else(|| self.wrong("one line of text"))
    }

    /// Parses a list of texts that may contain commas. Each is on a line of its own, or is an item of an array in a file.
    pub(crate) fn lines(&self) -> Result<Vec<String>, String> {
        let items: Vec<Raw> = match self {
            Raw::Toml(toml::Value::Array(values)) => values.iter().cloned().map(Raw::from).collect(),
            Raw::Toml(value) => vec![Raw::Toml(value.clone())],
            Raw::Text(_) => self.text()?.split('\n').map(|line| Raw::Text(line.into())).collect(),
        };
        let lines: Result<_, _> = items.iter().map(Raw::required_line).collect();
        lines.map_err(|_| self.wrong("one or more lines of text"))
    }

    pub(crate) fn jwt_issuers(&self) -> Result<Vec<JwtIssuer>, String> {
        if self.is_off() {
            return Ok(Vec::new());
        }
        parse_others(&self.lines()?)
    }

    /// The error does not quote the value, which is a secret.
    pub(crate) fn join_token(&self) -> Result<Option<JoinToken>, String> {
        self.text().unwrap_or_default().parse().map(Some).map_err(|error: BadInput| error.to_string())
    }

    pub(crate) fn boolean(&self) -> Result<bool, String> {
        let value = match self {
            Raw::Toml(value) => value.as_bool(),
            Raw::Text(value) => match value.to_str().map(trim) {
                Some("true" | "1") => Some(true),
                Some("false" | "0") => Some(false),
                _ => None,
            },
        };
        value.ok_or_else(|| self.wrong("true or false"))
    }

    /// Accepts an integer, or text that `parse` understands.
    fn integer(&self, parse: fn(&str) -> Option<u64>) -> Option<u64> {
        match self {
            Raw::Toml(value) => u64::try_from(value.as_integer()?).ok(),
            Raw::Text(value) => parse(trim(value.to_str()?)),
        }
    }

    pub(crate) fn number(&self, range: RangeInclusive<u64>) -> Result<u64, String> {
        self.integer(parse_digits)
            .filter(|number| range.contains(number))
            .ok_or_else(|| self.wrong(&format!("a whole number from {} to {}", range.start(), range.end())))
    }

    /// Accepts milliseconds as a number, or a duration such as `10m`.
    pub(crate) fn millis(&self, range: RangeInclusive<u64>) -> Result<u64, String> {
        self.integer(parse_millis).filter(|ms| range.contains(ms)).ok_or_else(|| {
            self.wrong(&format!("a time from {} to {} ms, such as 500ms or 10m", range.start(), range.end()))
        })
    }

    pub(crate) fn duration(&self, range_ms: RangeInclusive<u64>) -> Result<Duration, String> {
        self.millis(range_ms).map(Duration::from_millis)
    }

    /// Accepts bytes as a number, or a size such as `64MiB`.
    pub(crate) fn bytes(&self, range: RangeInclusive<u64>) -> Result<u64, String> {
        self.integer(|text| parse_size(text).ok()).filter(|size| range.contains(size)).ok_or_else(|| {
            self.wrong(&format!("a size from {} to {} bytes, such as 64MiB", range.start(), range.end()))
        })
    }

    pub(crate) fn node_name(&self) -> Result<String, String> {
        let name = self.text()?;
        check_node_name(name).map_err(|error| error.to_string())?;
        Ok(name.to_owned())
    }

    pub(crate) fn zone(&self) -> Result<Option<String>, String> {
        let name = self.text()?;
        check_node_name(name)
            .map_err(|_| self.wrong("a zone: use 1 to 64 letters, digits, '-', '_' or '.'"))?;
        Ok(Some(name.to_owned()))
    }

    pub(crate) fn address(&self) -> Result<String, String> {
        parse_address(self.text()?)
    }

    /// Accepts texts that are separated by commas, or an array of them in a file.
    fn list(&self) -> Result<Vec<&str>, String> {
        match self {
            Raw::Toml(toml::Value::Array(values)) => {
                let texts = values.iter().map(|value| value.as_str().map(trim)).collect::<Option<_>>();
                texts.ok_or_else(|| self.wrong("a list of strings"))
            }
            _ => Ok(self.text()?.split(',').map(str::trim).collect()),
        }
    }

    pub(crate) fn host_names(&self) -> Result<Vec<String>, String> {
        let parse = |text: &str| match check_address_form(&format!("{text}:1")) {
            Ok(()) => Ok(text.to_owned()),
            Err(_) => Err(format!("{} is not a host name without a port", quote(text))),
        };
        self.list()?.into_iter().map(parse).collect()
    }

    pub(crate) fn addresses(&self) -> Result<Vec<String>, String> {
        self.list()?.into_iter().map(parse_address).collect()
    }

    /// Checks only the form of the keys, because the archive decodes them. The error quotes no value, which may be a private key.
    pub(crate) fn recipients(&self) -> Result<Vec<String>, String> {
        if self.is_off() {
            return Ok(Vec::new());
        }
        let is_public =
            |key: &&str| key.starts_with("age1") && key.bytes().all(|b| b.is_ascii_alphanumeric());
        let keys = self.list().ok().filter(|keys| keys.iter().all(is_public));
        let keys =
            keys.ok_or("not a public key of age, which begins with age1: `age-keygen -y FILE` prints it")?;
        Ok(keys.into_iter().map(str::to_owned).collect())
    }

    pub(crate) fn consistency(&self) -> Result<Consistency, String> {
        self.text()?.parse().map_err(|_| self.wrong("one of linearizable, lease, stale"))
    }

    pub(crate) fn client_cert_grants(&self) -> Result<ClientCertGrants, String> {
        match self.text()? {
            "user" => Ok(ClientCertGrants::User),
            "all" => Ok(ClientCertGrants::All),
            "operator" => Ok(ClientCertGrants::Operator),
            "admin" => Ok(ClientCertGrants::Admin),
            _ => Err(self.wrong("one of user, all, operator, admin")),
        }
    }

    /// Accepts `level` or `module=level`, separated by commas. Without this check, the logger would take a misspelled level for a module.
    pub(crate) fn log_filter(&self) -> Result<String, String> {
        let text = self.text()?;
        let is_valid = |directive: &str| {
            let (module, level) = directive.rsplit_once('=').unwrap_or(("*", directive));
            !module.is_empty()
                && !module.contains(char::is_whitespace)
                && LOG_LEVELS.iter().any(|known| known.eq_ignore_ascii_case(level))
        };
        if text.split(',').map(str::trim).all(is_valid) {
            return Ok(text.to_owned());
        }
        let levels = LOG_LEVELS.join(", ");
        Err(self.wrong(&format!("a log filter: a level ({levels}) or module=level, separated by commas")))
    }
}
