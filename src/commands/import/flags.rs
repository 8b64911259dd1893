//! The flags that say how to read the input.

use std::ffi::OsString;
use std::fmt;
use std::num::NonZeroUsize;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    #[value(alias = "jsonl")]
    Ndjson,
    Csv,
    Tsv,
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    #[value(alias = "dotenv")]
    Env,
    #[value(alias = "sh")]
    Shell,
    Docker,
    Properties,
    #[value(alias = "configmap")]
    Kubernetes,
    Vault,
    Consul,
    #[value(alias = "etcdctl")]
    Etcd,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ndjson => "NDJSON",
            Self::Csv => "CSV",
            Self::Tsv => "TSV",
            Self::Json => "JSON",
            Self::Yaml => "YAML",
            Self::Toml => "TOML",
            Self::Env => ".env",
            Self::Shell => "shell assignments",
            Self::Docker => "Docker's env file",
            Self::Properties => ".properties",
            Self::Kubernetes => "objects of Kubernetes",
            Self::Vault => "Vault's JSON",
            Self::Consul => "Consul's JSON",
            Self::Etcd => "etcd's JSON",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Comments {
    Skip,
    Import,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Spaces {
    Trim,
    Keep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Nulls {
    Skip,
    Empty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Documents {
    Only(NonZeroUsize),
    All,
}

#[derive(Debug, Clone, Default, Args)]
pub struct FormatArgs {
    /// Format of the input [default: detected]
    #[arg(long, value_enum, ignore_case = true)]
    pub format: Option<Format>,
    /// Encoding of the input, such as windows-1252 [default: UTF-8 or UTF-16]
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Ignore this many lines at the start, such as a title
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub skip_lines: u64,
    /// The CSV column (name, or number from 1) or the JSON field that holds the keys
    #[arg(long, value_name = "COLUMN")]
    pub key_column: Option<String>,
    /// The same for the values
    #[arg(long, value_name = "COLUMN")]
    pub value_column: Option<String>,
    /// Import keys that have a time to live; they will never expire
    #[arg(long)]
    pub ignore_ttl: bool,
    /// Store variables such as $NAME and ${NAME} as they are written
    #[arg(long)]
    pub keep_variables: bool,
    /// The input is only a part, such as one page of etcd's keys or some lines of an export
    #[arg(long)]
    pub partial: bool,
    /// CSV: the character between columns [default: comma, semicolon or tab]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter)]
    pub delimiter: Option<char>,
    /// CSV: skip the first row [default: only if it names the columns, such as key,value]
    #[arg(long)]
    pub header: bool,
    /// CSV: import the first row, even if it is key,value
    #[arg(long, conflicts_with = "header")]
    pub no_header: bool,
    /// CSV: what to do with lines that begin with #
    #[arg(long, value_enum, value_name = "ACTION")]
    pub comments: Option<Comments>,
    /// CSV: what to do with spaces around a key or value that has no quotes [default: trim, if the header has such spaces]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub spaces: Option<Spaces>,
    /// Read nested JSON, YAML or TOML, with the path of each value as its key, such as db/host
    #[arg(long, conflicts_with_all = ["nested_as_text", "with_names", "key_column", "value_column", "delimiter"])]
    pub flatten: bool,
    /// With --flatten: read only this document of the input, counted from 1; all merges them
    #[arg(long, value_name = "N|all", requires = "flatten", value_parser = parse_documents)]
    pub document: Option<Documents>,
    /// With --flatten: skip the names that have no value, or store them as empty
    #[arg(long, value_enum, value_name = "ACTION", requires = "flatten")]
    pub nulls: Option<Nulls>,
    /// JSON: store a value that is an object or an array as its JSON text
    #[arg(long)]
    pub nested_as_text: bool,
    /// Kubernetes: put the name of each ConfigMap or Secret and a slash before its keys
    #[arg(long)]
    pub with_names: bool,
}

impl FormatArgs {
    /// Returns whether any flag is given that fits only one file, and not all files of a directory.
    pub fn names_a_format(&self) -> bool {
        let of_csv = self.delimiter.is_some()
            || self.header
            || self.no_header
            || self.comments.is_some()
            || self.spaces.is_some();
        let of_records = self.has_columns() || self.ignore_ttl || self.nested_as_text || self.with_names;
        // The files that are stored as they are would not be converted.
        self.format.is_some() || self.encoding.is_some() || self.skip_lines > 0 || of_csv || of_records
    }

    pub fn has_columns(&self) -> bool {
        self.key_column.is_some() || self.value_column.is_some()
    }
}

/// An empty prefix is more likely an unset variable than the wish to overwrite keys in all folders.
pub fn prefix_parser() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|prefix| match prefix.is_empty() {
        true => Err("it is empty: for no prefix, leave the flag out"),
        false => Ok(prefix),
    })
}

fn parse_encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
    find(name)
        .or_else(|| find(&name.replace('-', "")))
        .ok_or("give a name such as windows-1252, windows-1251, macintosh, shift_jis, gbk or utf-16le")
}

fn parse_documents(text: &str) -> Result<Documents, &'static str> {
    match text {
        "all" => Ok(Documents::All),
        _ => text.parse().map(Documents::Only).map_err(|_| "give a number from 1, or all"),
    }
}

fn parse_delimiter(text: &str) -> Result<char, &'static str> {
    match text {
        "tab" | "\\t" => Ok('\t'),
        _ => text.parse().map_err(|_| "give one character, or tab"),
    }
}
