//! Reads the files of `docker run --env-file`, in which all that follows the equals sign is the value.

use std::io::BufRead;

use super::completeness::Completeness;
use super::lines::{Lines, BYTE_ORDER_MARK, LINE_BREAKS};
use super::record::{BadLine, Record};

pub fn read(
    lines: &mut Lines<impl BufRead>,
    completeness: &mut Completeness,
) -> Result<Option<Record>, BadLine> {
    while let Some(text) = lines.read()? {
        let text = text.trim_start_matches(BYTE_ORDER_MARK).trim_start().trim_end_matches(LINE_BREAKS);
        completeness.read_comment(lines.number, text)?;
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let (name, value) = text.split_once('=').ok_or_else(|| {
            lines.error("expected KEY=value: Docker would take the value of a name from its environment")
        })?;
        if name.contains([' ', '\t']) {
            return Err(lines.error("Docker allows no space before the equals sign (see --format env)"));
        }
        return Record::new(lines.number, name.to_owned().into(), value.to_owned().into()).map(Some);
    }
    Ok(None)
}
