//! Names the kinds of files that cannot be imported, and says what to do with each.

use super::sample::Sample;

const WORKBOOK: &str = "it is a workbook: save it as CSV (in Excel: \"CSV UTF-8\")";
const YAML: &str = "it is YAML: give --flatten to make a key of each value, such as db/host";
const BACKUP: &str = "it is a backup of VaultDB: use `vaultdb restore`";
const UTF32: &str = "it is UTF-32: save the file as UTF-8";
/// The offset of a signature, its bytes, and the message.
const SIGNATURES: [(usize, &[u8], &str); 15] = [
    (0, b"VaultDB backup\n", BACKUP),
    (0, b"\xd0\xcf\x11\xe0", WORKBOOK),
    (0, b"PK\x03\x04", "it is a ZIP archive: unpack it, and import the file in it"),
    (0, b"7z\xbc\xaf", "it is a 7z archive: unpack it, and import the file in it"),
    (257, b"ustar\0", "it is a tar archive: unpack it, and import the file in it"),
    (257, b"ustar  \0", "it is a tar archive: unpack it, and import the file in it"),
    (0, b"\x1f\x8b", "it is compressed with gzip: use `gzip -dc FILE | vaultdb import`, or for a snapshot of Consul, `consul kv export`"),
    (0, b"\x28\xb5\x2f\xfd", "it is compressed with zstd: use `zstd -dc FILE | vaultdb import`"),
    (0, b"\xfd7zXZ", "it is compressed with xz: use `xz -dc FILE | vaultdb import`"),
    (4, b"1AY&SY", "it is compressed with bzip2: use `bzip2 -dc FILE | vaultdb import`"),
    (16, b"\xed\xda\x0c\xed", "it is a snapshot of etcd: start an etcd from it, and give --from-etcd"),
    (0, b"SQLite format 3\0", "it is an SQLite database: export a table as CSV"),
    (0, b"REDIS00", "it is a dump of Redis: write its keys and values to a CSV file"),
    (0, b"\xff\xfe\0\0", UTF32),
    (0, b"\0\0\xfe\xff", UTF32),
];
/// Names in the ZIP archives of Excel, LibreOffice and Numbers.
const WORKBOOK_PARTS: [&[u8]; 4] =
    [b"xl/workbook", b"xl/worksheets", b"opendocument.spreadsheet", b"Index/Document.iwa"];

pub fn binary(start: &[u8]) -> Option<&'static str> {
    let contains = |part: &&[u8]| start.windows(part.len()).any(|window| window == *part);
    if start.starts_with(b"PK\x03\x04") && WORKBOOK_PARTS.iter().any(contains) {
        return Some(WORKBOOK);
    }
    let is_at = |offset: usize, bytes| start.get(offset..).is_some_and(|rest| rest.starts_with(bytes));
    SIGNATURES.iter().find(|(offset, bytes, _)| is_at(*offset, *bytes)).map(|(.., message)| *message)
}

/// For text that is not JSON. Any of these can also be valid CSV.
pub fn text(sample: &Sample) -> Option<&'static str> {
    let first = sample.content().next()?.trim();
    let is_section = first.starts_with('[') && first.ends_with(']') && !first.contains([',', ';', '\t']);
    let is_markup = ["<?xml", "<!doctype", "<html"].iter().any(|tag| first.to_lowercase().starts_with(tag));
    let is_yaml = (first == "---" || is_yaml_entry(first))
        && sample.content().all(|line| line.starts_with([' ', '-']) || is_yaml_entry(line));
    if sample.has_extension(&["yaml", "yml"]) || is_yaml {
        Some(YAML)
    } else if sample.has_extension(&["toml", "ini"]) || is_section {
        Some("it is TOML or INI: give --flatten for TOML, or convert INI to lines of KEY=value without sections")
    } else if is_markup {
        Some("XML and HTML are not supported: convert it to CSV or JSON")
    } else {
        None
    }
}

pub fn is_yaml_entry(line: &str) -> bool {
    let line = line.strip_prefix("- ").unwrap_or(line).trim_end();
    let name = line.split_once(": ").map(|(name, _)| name).or(line.strip_suffix(':'));
    name.is_some_and(|name| !name.is_empty() && !name.contains([',', ';', '\t', '=']))
}
