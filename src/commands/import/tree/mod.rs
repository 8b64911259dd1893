//! Reads a whole document of JSON, YAML or TOML into a tree, within limits.

mod node;
mod toml;
mod yaml;

use std::io::Read;

pub use node::{Content, Node};
pub use yaml::from_yaml;

use super::flags::Format;
use super::lines::NOT_UTF8;
use super::record::BadLine;

/// Kubernetes allows 1 MiB for one object.
const INPUT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Returns the documents that are not empty. `skipped` is the number of lines before the input.
pub fn read(input: impl Read, format: Format, skipped: u64) -> Result<Vec<Node>, BadLine> {
    let mut bytes = Vec::new();
    input.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(BadLine::everywhere)?;
    if bytes.len() > INPUT_BYTES_MAX {
        return Err(BadLine::everywhere(format!("it is longer than {INPUT_BYTES_MAX} bytes: split it")));
    }
    let text = String::from_utf8(bytes).map_err(|_| BadLine::everywhere(NOT_UTF8))?;
    Ok(match format {
        Format::Yaml => from_yaml(&text, skipped)?,
        Format::Toml => vec![toml::from_toml(&text, skipped)?],
        _ => node::from_json(&text, skipped)?,
    })
}
