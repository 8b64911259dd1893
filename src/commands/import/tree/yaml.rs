//! Reads YAML into a tree. Aliases and merges are replaced by copies.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};

use super::node::{Budget, Content, Node};
use crate::commands::import::record::BadLine;

/// Within brackets, the parser may queue all tokens before it gives an event, at about 100 bytes each. A mark of
/// punctuation makes at most three, so this many may be read between two events.
const MARKS_MAX: usize = 256 * 1024;

const NO_BREAK_SPACE: char = '\u{a0}';
const FALSE_SPACE: &str = "a no-break space (U+00A0), which YAML reads as a letter: replace it with a space";

const NO_ANCHOR: usize = 0;

/// An event and its line.
type Step<'a> = (Event<'a>, u64);

fn invalid(text: &str, skipped: u64, error: &ScanError) -> BadLine {
    let line = skipped + error.marker().line() as u64;
    let invalid = BadLine::new(line, format!("it is not valid YAML: {}", error.info()));
    match find_false_space(text, skipped) {
        Some(line) => invalid.with_advice(format!("line {line} has {FALSE_SPACE}")),
        // YAML 1.2 demands this, but many programs do not.
        None if error.info().contains("invalid indentation") => invalid.with_advice(
            "indent each line of a value further than its key, also a closing bracket or quote".to_owned(),
        ),
        None => invalid,
    }
}

fn find_false_space(text: &str, skipped: u64) -> Option<u64> {
    text.lines().position(has_false_space).map(|index| skipped + 1 + index as u64)
}

/// Whether a no-break space stands where YAML needs a space. Text that was copied from a web page often has them.
fn has_false_space(line: &str) -> bool {
    let rest = line.trim_start_matches([' ', '-']);
    rest.starts_with(NO_BREAK_SPACE)
        || rest.split_once(':').is_some_and(|(_, value)| value.starts_with(NO_BREAK_SPACE))
}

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
            "a value has more than {MARKS_MAX} punctuation marks: use `kubectl get -o json`"
        ))),
        Some(Ok((Event::Scalar(plain, ScalarStyle::Plain, ..), span))) if has_false_space(&plain) => {
            let line = skipped + span.start.line() as u64;
            Err(BadLine::new(line, format!("it has {FALSE_SPACE}, or put the text in quotes")))
        }
        Some(Ok((event, span))) => Ok((event, skipped + span.start.line() as u64)),
        Some(Err(error)) => Err(invalid(text, skipped, &error)),
        None => Err(BadLine::everywhere("the input is cut off")),
    };
    let (mut documents, mut budget, mut anchors) = (Vec::new(), Budget::default(), HashMap::new());
    loop {
        match next()? {
            (Event::StreamEnd, _) => return Ok(documents),
            (Event::DocumentStart(_), _) => {
                documents.push(read_node(next()?, &mut next, &mut budget, &mut anchors, 0)?)
            }
            _ => {}
        }
    }
}

fn read_node<'a>(
    (event, line): Step<'a>,
    next: &mut impl FnMut() -> Result<Step<'a>, BadLine>,
    budget: &mut Budget,
    anchors: &mut HashMap<usize, Node>,
    depth: usize,
) -> Result<Node, BadLine> {
    budget.add_node(line, depth)?;
    let anchor = match event {
        Event::Alias(anchor) => {
            let node =
                anchors.get(&anchor).ok_or_else(|| BadLine::new(line, "this alias contains itself"))?;
            return budget.copy(node, depth);
        }
        Event::Scalar(_, _, anchor, _) | Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
            anchor
        }
        _ => NO_ANCHOR,
    };
    let mut children = || {
        let mut nodes = Vec::new();
        loop {
            match next()? {
                (Event::MappingEnd | Event::SequenceEnd, _) => return Ok::<_, BadLine>(nodes),
                step => nodes.push(read_node(step, next, budget, anchors, depth + 1)?),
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
    let node = Node { line, content };
    if anchor != NO_ANCHOR {
        anchors.insert(anchor, budget.copy(&node, depth)?);
    }
    Ok(node)
}

/// Returns `None` if a name is not text, or a merge is not one of mappings. Own members win over merged ones.
fn pair_up(nodes: Vec<Node>) -> Option<Vec<(String, Node)>> {
    let (mut nodes, mut members, mut merged) = (nodes.into_iter(), Vec::new(), Vec::new());
    while let (Some(name), Some(value)) = (nodes.next(), nodes.next()) {
        match (name.text()?, value) {
            ("<<", Node { content: Content::List(several), .. }) => merged.extend(several),
            ("<<", one) => merged.push(one),
            (name, value) => members.push((name.to_owned(), value)),
        }
    }
    let mut names: HashSet<_> = members.iter().map(|(name, _)| name.clone()).collect();
    for node in merged {
        let Content::Map(more) = node.content else { return None };
        members.extend(more.into_iter().filter(|(name, _)| names.insert(name.clone())));
    }
    Some(members)
}
