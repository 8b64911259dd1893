//! Reads YAML into a tree. Aliases are not followed, so a small input cannot become a large tree.

use std::cell::Cell;

use saphyr_parser::{Event, Parser, ScalarStyle, Tag};

use super::tree::{Budget, Content, Node};
use crate::commands::import::record::BadLine;

/// Within brackets, the parser may queue all tokens before it gives an event, at about 100 bytes each. A mark of
/// punctuation makes at most three, so this many may be read between two events.
const MARKS_MAX: usize = 256 * 1024;

/// An event and its line.
type Step<'a> = (Event<'a>, u64);

pub fn from_yaml(text: &str, skipped: u64) -> Result<Vec<Node>, BadLine> {
    if text.contains('\0') {
        // The parser would take it for the end.
        return Err(BadLine::everywhere("YAML allows no zero byte"));
    }
    let marks = Cell::new(0);
    let mut parser = Parser::new_from_iter(text.chars().take_while(|c| {
        marks.set(marks.get() + usize::from(c.is_ascii_punctuation()));
        marks.get() <= MARKS_MAX
    }));
    let mut next = || match parser.next_event() {
        _ if marks.take() > MARKS_MAX => Err(BadLine::everywhere(format!(
            "a value has more than {MARKS_MAX} marks of punctuation: use `kubectl get -o json`"
        ))),
        Some(Ok((event, span))) => Ok((event, skipped + span.start.line() as u64)),
        Some(Err(error)) => Err(BadLine::new(
            skipped + error.marker().line() as u64,
            format!("it is not valid YAML: {}", error.info()),
        )),
        None => Err(BadLine::everywhere("the input is cut off")),
    };
    let (mut documents, mut budget) = (Vec::new(), Budget::default());
    loop {
        match next()? {
            (Event::StreamEnd, _) => return Ok(documents),
            (Event::DocumentStart(_), _) => documents.push(read_node(next()?, &mut next, &mut budget, 0)?),
            _ => {}
        }
    }
}

fn read_node<'a>(
    (event, line): Step<'a>,
    next: &mut impl FnMut() -> Result<Step<'a>, BadLine>,
    budget: &mut Budget,
    depth: usize,
) -> Result<Node, BadLine> {
    budget.add_node(line, depth)?;
    let mut children = || {
        let mut nodes = Vec::new();
        loop {
            match next()? {
                (Event::MappingEnd | Event::SequenceEnd, _) => return Ok::<_, BadLine>(nodes),
                step => nodes.push(read_node(step, next, budget, depth + 1)?),
            }
        }
    };
    let is_string = |tag: &Tag| tag.is_yaml_core_schema() && tag.suffix == "str";
    let content = match event {
        Event::Scalar(text, ScalarStyle::Plain, _, None)
            if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") =>
        {
            Content::Null
        }
        Event::Scalar(text, _, _, tag) if tag.as_deref().is_none_or(is_string) => {
            Content::Text(text.into_owned())
        }
        Event::SequenceStart(..) => Content::List(children()?),
        Event::MappingStart(..) => pair_up(children()?).map_or(Content::Unsupported, Content::Map),
        _ => Content::Unsupported,
    };
    Ok(Node { line, content })
}

/// `None` if a name is not text, or merges another mapping into this one.
fn pair_up(nodes: Vec<Node>) -> Option<Vec<(String, Node)>> {
    let (mut nodes, mut members) = (nodes.into_iter(), Vec::new());
    while let (Some(name), Some(value)) = (nodes.next(), nodes.next()) {
        members.push((name.text().filter(|name| *name != "<<")?.to_owned(), value));
    }
    Some(members)
}
