//! Reads TOML into a tree.

use ::toml::de::{DeTable, DeValue};
use ::toml::Spanned;

use super::node::{Budget, Content, Node};
use crate::commands::import::record::BadLine;

/// The parser builds a tree of its own before any node is counted.
const INPUT_BYTES_MAX: usize = 4 * 1024 * 1024;

struct Reader<'t> {
    text: &'t str,
    skipped: u64,
    line_ends: Vec<usize>,
    budget: Budget,
}

pub fn from_toml(text: &str, skipped: u64) -> Result<Node, BadLine> {
    if text.len() > INPUT_BYTES_MAX {
        return Err(BadLine::everywhere(format!("TOML may have at most {INPUT_BYTES_MAX} bytes: split it")));
    }
    let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
    let mut reader = Reader { text, skipped, line_ends, budget: Budget::default() };
    let root = DeTable::parse(text).map_err(|error| {
        let line = reader.line_of(error.span().unwrap_or_default().start);
        BadLine::new(line, format!("it is not valid TOML: {}", error.message()))
    })?;
    reader.read_node(Spanned::new(root.span(), DeValue::Table(root.into_inner())), 0)
}

impl Reader<'_> {
    fn read_node(&mut self, value: Spanned<DeValue<'_>>, depth: usize) -> Result<Node, BadLine> {
        let (written, line) = (value.span(), self.line_of(value.span().start));
        self.budget.add_node(line, depth)?;
        let content = match value.into_inner() {
            DeValue::String(text) => Content::Text(text.into_owned()),
            DeValue::Array(items) => Content::List(
                items.into_iter().map(|item| self.read_node(item, depth + 1)).collect::<Result<_, _>>()?,
            ),
            DeValue::Table(table) => {
                let members = table.into_iter().map(|(name, member)| {
                    Ok((name.into_inner().into_owned(), self.read_node(member, depth + 1)?))
                });
                Content::Map(members.collect::<Result<_, BadLine>>()?)
            }
            _ => Content::Text(self.text[written].to_owned()),
        };
        Ok(Node { line, content })
    }

    fn line_of(&self, offset: usize) -> u64 {
        self.skipped + 1 + self.line_ends.partition_point(|end| *end < offset) as u64
    }
}
