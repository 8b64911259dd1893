//! Makes a record of a JSON object such as `{"key":"a","value":"1"}`, as VaultDB, etcd and Consul write it.

use std::io::BufRead;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use vaultdb_client::decode_field;
use vaultdb_kv::Value;

use super::scanner::{Scalar, Scanner};
use crate::commands::import::completeness::{Completeness, EXPORT_END, EXPORT_START};
use crate::commands::import::expiry::{self, is_expiry};
use crate::commands::import::flags::{Format, FormatArgs};
use crate::commands::import::record::{quote, BadLine, Notes, Record};

pub const EXPECTED: &str = r#"each record must be an object such as {"key":"a","value":"1"}"#;

#[derive(Default)]
pub struct Fields {
    pub line: u64,
    key: Option<Scalar>,
    /// The key, if there is no other.
    name: Option<Scalar>,
    key_base64: Option<Scalar>,
    value: Option<Scalar>,
    value_base64: Option<Scalar>,
    /// The last line of an export that failed has it.
    error: Option<Scalar>,
    is_leased: bool,
    /// `None` if no field says whether `value` is in Base64.
    is_encoded: Option<bool>,
    starts_export: bool,
    ends_export: bool,
    /// The system whose fields it has.
    origin: Option<Format>,
}

impl Fields {
    pub fn read(
        scanner: &mut Scanner<impl BufRead>,
        args: &FormatArgs,
        notes: &mut Notes,
    ) -> Result<Self, BadLine> {
        scanner.open(b'{', EXPECTED)?;
        let mut fields = Self { line: scanner.line, ..Self::default() };
        while let Some(name) = scanner.name()? {
            fields.add(&name, scanner.value()?, args, notes)?;
        }
        Ok(fields)
    }

    fn add(
        &mut self,
        name: &str,
        value: Scalar,
        args: &FormatArgs,
        notes: &mut Notes,
    ) -> Result<(), BadLine> {
        let is_given =
            |column: &Option<String>| column.as_ref().is_some_and(|given| given.eq_ignore_ascii_case(name));
        let slot = match name.to_ascii_lowercase().as_str() {
            _ if is_given(&args.key_column) => &mut self.key,
            _ if is_given(&args.value_column) => &mut self.value,
            "key" if args.key_column.is_none() => &mut self.key,
            "name" if args.key_column.is_none() => &mut self.name,
            "key_base64" if args.key_column.is_none() => &mut self.key_base64,
            "value" if args.value_column.is_none() => &mut self.value,
            "value_base64" if args.value_column.is_none() => &mut self.value_base64,
            "error" => &mut self.error,
            _ => return self.add_other(name, value.text(), args, notes),
        };
        match slot.replace(value) {
            Some(_) => Err(BadLine::new(self.line, format!("the field {} appears twice", quote(name)))),
            None => Ok(()),
        }
    }

    /// For a field that is neither the key nor the value.
    fn add_other(
        &mut self,
        name: &str,
        value: &str,
        args: &FormatArgs,
        notes: &mut Notes,
    ) -> Result<(), BadLine> {
        match name.to_ascii_lowercase().as_str() {
            "mod_revision" | "create_revision" => self.origin = Some(Format::Etcd),
            "flags" if value.parse::<u64>().is_ok() => {
                self.origin = Some(Format::Consul);
                if value != "0" && args.format.is_none() {
                    let reason = "keys have no flags here: give --format consul to import Consul's values without them";
                    return Err(BadLine::new(self.line, reason));
                }
            }
            "lease" => self.is_leased |= expiry::is_set(value),
            "session" if self.origin == Some(Format::Consul) => self.is_leased |= expiry::is_set(value),
            "base64" => self.is_encoded = Some(value == "true"),
            "encoding" if value.eq_ignore_ascii_case("base64") => self.is_encoded = Some(true),
            // VaultDB writes this field, and has Base64 only in `value_base64`.
            "revision" => self.is_encoded = self.is_encoded.or(Some(false)),
            EXPORT_START => self.starts_export = true,
            EXPORT_END => self.ends_export = true,
            "created" | "version" | "lockindex" | "createindex" | "modifyindex" => {}
            _ if is_expiry(name) && !args.ignore_ttl => expiry::refuse_if_set(self.line, name, value)?,
            _ => notes
                .add("field", self.line, || format!("further fields, such as {}, are left out", quote(name))),
        }
        Ok(())
    }

    pub fn report_marks(&self, completeness: &mut Completeness) -> Result<(), BadLine> {
        if self.starts_export {
            completeness.start_export(self.line)?;
        }
        if self.ends_export {
            completeness.end_export(self.line)?;
        }
        Ok(())
    }

    /// The value, if it is text and the record does not show whether it is in Base64.
    pub fn undeclared_text(&self) -> Option<&str> {
        let Some(Scalar::Text(text)) = &self.value else { return None };
        (self.is_encoded.is_none() && self.key_base64.is_none()).then_some(text)
    }

    /// The system that wrote this record in Base64, if its fields show one.
    pub fn origin(&self) -> Option<Format> {
        self.origin.filter(|_| self.key_base64.is_none() && self.value_base64.is_none())
    }

    pub fn has_value(&self) -> bool {
        self.value.is_some()
    }

    pub fn into_record(self, format: Format, args: &FormatArgs) -> Result<Record, BadLine> {
        let (line, is_leased) = (self.line, self.is_leased);
        let (key, value) = self.into_pair(format, args).map_err(|reason| BadLine::new(line, reason))?;
        Ok(Record { is_leased, ..Record::new(line, key, value)? })
    }

    fn into_pair(self, format: Format, args: &FormatArgs) -> Result<(Value, Value), String> {
        let key = self.key.or(self.name.filter(|_| self.key_base64.is_none()));
        if let (None, None, Some(error)) = (&key, &self.key_base64, &self.error) {
            return Err(format!("the export is incomplete: {}", error.text().replace(char::is_control, " ")));
        }
        let bytes = |name: &str, field: Option<Scalar>, base64: Option<Scalar>, is_encoded: bool| {
            let present = |field: Option<Scalar>| field.filter(|field| *field != Scalar::Null);
            let text = present(field).map(|field| into_text(name, field, args)).transpose()?;
            match (text, present(base64)) {
                (Some(text), None) if is_encoded => STANDARD.decode(text).map(|bytes| Some(bytes.into())).map_err(|_| {
                    match self.is_encoded {
                        Some(true) => format!("\"{name}\" is not base64, although the record says so"),
                        _ => format!("\"{name}\" is not base64, as it is in {format}: --format ndjson imports it as it is"),
                    }
                }),
                (text, base64) => decode_field(name, text, base64.map(|field| field.text().to_owned())),
            }
        };
        let missing = |name: &str, given: &Option<String>| {
            let field = quote(given.as_deref().unwrap_or(name));
            format!("{field} is missing or null: {EXPECTED} (see --{name}-column and --format json)")
        };
        let is_foreign = matches!(format, Format::Etcd | Format::Consul);
        let key = bytes("key", key, self.key_base64, format == Format::Etcd)?;
        let key = key.ok_or_else(|| missing("key", &args.key_column))?;
        let is_encoded = is_foreign || self.is_encoded == Some(true);
        // Both leave an empty value out.
        let value =
            bytes("value", self.value, self.value_base64, is_encoded)?.or(is_foreign.then(Value::new));
        Ok((key, value.ok_or_else(|| missing("value", &args.value_column))?))
    }
}

/// What is stored for the member `name`.
pub fn into_text(name: &str, value: Scalar, args: &FormatArgs) -> Result<String, String> {
    match value {
        Scalar::Null => Err(format!("{} is null: write \"\" for an empty value, or remove it", quote(name))),
        Scalar::Nested(_) if !args.nested_as_text => Err(format!(
            "{} is an object or an array: give --nested-as-text to store its JSON, or --flatten to make a key of each part",
            quote(name)
        )),
        Scalar::Text(text) | Scalar::Literal(text) | Scalar::Nested(text) => Ok(text),
    }
}
