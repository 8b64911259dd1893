//! A document in memory, and the limits of its size.

use crate::commands::import::json::{Scalar, Scanner};
use crate::commands::import::record::BadLine;

/// Of all documents together. A node takes a few hundred bytes at most, apart from its text.
const NODES_MAX: usize = 250_000;
const DEPTH_MAX: usize = 100;
const COPIED_BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Clone)]
pub struct Node {
    pub line: u64,
    pub content: Content,
}

#[derive(Clone)]
pub enum Content {
    Null,
    /// Also a number or a boolean, as it is written.
    Text(String),
    Map(Vec<(String, Node)>),
    List(Vec<Node>),
    /// A tag of YAML, or a mapping whose names are not text. It is an error only where it is needed.
    Unsupported,
}

impl Node {
    /// `None` also if the member is null.
    pub fn get(&self, name: &str) -> Option<&Node> {
        let Content::Map(members) = &self.content else { return None };
        let (_, member) = members.iter().rfind(|(known, _)| known == name)?;
        Some(member).filter(|member| !matches!(member.content, Content::Null))
    }

    pub fn text(&self) -> Option<&str> {
        match &self.content {
            Content::Text(text) => Some(text),
            _ => None,
        }
    }

    pub fn expected(&self, what: &str) -> BadLine {
        let advice = match self.content {
            Content::Unsupported => ": tags and complex keys are not supported, so convert it to JSON",
            _ => "",
        };
        BadLine::new(self.line, format!("expected {what}{advice}"))
    }
}

#[derive(Default)]
pub struct Budget {
    nodes: usize,
    copied_bytes: usize,
}

impl Budget {
    pub fn add_node(&mut self, line: u64, depth: usize) -> Result<(), BadLine> {
        self.nodes += 1;
        if self.nodes > NODES_MAX || depth > DEPTH_MAX {
            let reason =
                format!("there are more than {NODES_MAX} values, or {DEPTH_MAX} levels: split the input");
            return Err(BadLine::new(line, reason));
        }
        Ok(())
    }

    /// Counts a copy before it is made, so that a small input with aliases cannot become a large tree.
    pub fn copy(&mut self, node: &Node, depth: usize) -> Result<Node, BadLine> {
        self.count_copy(node, depth).map(|()| node.clone())
    }

    fn count_copy(&mut self, Node { line, content }: &Node, depth: usize) -> Result<(), BadLine> {
        self.add_node(*line, depth)?;
        match content {
            Content::Null | Content::Unsupported => {}
            Content::Text(text) => self.copied_bytes += text.len(),
            Content::List(items) => items.iter().try_for_each(|item| self.count_copy(item, depth + 1))?,
            Content::Map(members) => {
                for (name, member) in members {
                    self.copied_bytes += name.len();
                    self.count_copy(member, depth + 1)?;
                }
            }
        }
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Err(BadLine::new(*line, format!("aliases repeat more than {COPIED_BYTES_MAX} bytes")));
        }
        Ok(())
    }
}

pub fn from_json(text: &str, skipped: u64) -> Result<Vec<Node>, BadLine> {
    let (mut scanner, mut budget) = (Scanner::new(text.as_bytes(), skipped), Budget::default());
    let mut documents = Vec::new();
    while scanner.peek()?.is_some() {
        documents.push(read_node(&mut scanner, &mut budget, 0)?);
    }
    Ok(documents)
}

fn read_node(scanner: &mut Scanner<&[u8]>, budget: &mut Budget, depth: usize) -> Result<Node, BadLine> {
    let (first, line) = (scanner.peek()?, scanner.line);
    budget.add_node(line, depth)?;
    let content = match first {
        Some(b'{') => {
            let mut members = Vec::new();
            scanner.open(b'{', "")?;
            while let Some(name) = scanner.name()? {
                members.push((name, read_node(scanner, budget, depth + 1)?));
            }
            Content::Map(members)
        }
        Some(b'[') => {
            let mut items = Vec::new();
            scanner.open(b'[', "")?;
            while scanner.has_more(b']')? {
                items.push(read_node(scanner, budget, depth + 1)?);
            }
            Content::List(items)
        }
        _ => match scanner.value()? {
            Scalar::Null => Content::Null,
            value => Content::Text(value.text().to_owned()),
        },
    };
    Ok(Node { line, content })
}
