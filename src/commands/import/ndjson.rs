//! Reads what `vaultdb export` and a streamed `GET /v1/kv` write: one JSON object per line.

use std::io::BufRead;

use serde::Deserialize;
use vaultdb_client::Item;

use super::lines::Lines;
use super::record::{BadLine, Record};

const EXPECTED: &str = r#"each line must be an object such as {"key":"a","value":"1"}"#;

/// The last line of an export that failed.
#[derive(Deserialize)]
struct ErrorLine {
    error: String,
}

pub fn read(lines: &mut Lines<impl BufRead>) -> Result<Option<Record>, BadLine> {
    while let Some(line) = lines.read()? {
        match line.trim_start().chars().next() {
            None => continue,
            Some('{') => {}
            Some(_) => return Err(lines.error(EXPECTED)),
        }
        let item: Item = serde_json::from_str(&line).map_err(|error| lines.error(explain(&line, &error)))?;
        let value = item.value.ok_or_else(|| lines.error(format!("\"value\" is missing: {EXPECTED}")))?;
        let record = Record::new(lines.number, item.key, value)?;
        return Ok(Some(Record { is_leased: item.lease.is_some(), ..record }));
    }
    Ok(None)
}

fn explain(line: &str, error: &serde_json::Error) -> String {
    if let Ok(ErrorLine { error }) = serde_json::from_str(line) {
        return format!("the export is incomplete: {error}");
    }
    if error.is_eof() && !line.ends_with('\n') {
        return "the input is cut off".to_owned();
    }
    // serde has seen only this line, so its line number would mislead.
    let message = error.to_string();
    format!("{}: {EXPECTED}", message.rsplit_once(" at line ").map_or(&*message, |(reason, _)| reason))
}
