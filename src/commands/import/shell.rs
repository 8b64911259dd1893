//! Reads assignments as a POSIX shell does. Nothing is expanded or run.

use std::io::{self, BufRead};

use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::lines::{Lines, LINE_BREAKS};
use super::record::{BadLine, Record};

const BLANKS: [char; 2] = [' ', '\t'];
const NO_ASSIGNMENT: &str = "expected NAME=value, since commands are not run: put a value with spaces or \
                             any of | & < > ( ) ` in single quotes (see --format env)";

/// One line, and those that its quotes and backslashes join to it.
#[derive(Default)]
pub struct Statement {
    /// Of the current line, what has not been read begins at `at`.
    text: String,
    at: usize,
    is_export: bool,
    keeps_variables: bool,
}

impl Statement {
    pub fn new(line: &str, keeps_variables: bool) -> Self {
        Self { text: line.trim_end_matches(LINE_BREAKS).to_owned(), keeps_variables, ..Self::default() }
    }

    /// The next assignment. `None` at the end of the statement.
    pub fn read(&mut self, lines: &mut Lines<impl BufRead>) -> Result<Option<Record>, BadLine> {
        loop {
            self.at = self.text.len() - self.rest().trim_start_matches(BLANKS).len();
            let (name, after) = split_name(self.rest());
            let (line, name, after) = (lines.number, name.to_owned(), after.chars().next());
            self.at += name.len();
            match (name.as_str(), after) {
                ("", None | Some('#')) => return Ok(None),
                ("", Some(';')) => (self.at, self.is_export) = (self.at + 1, false),
                ("", Some('\\')) if self.rest() == "\\" => self.continue_on_next(lines)?,
                ("", _) => return Err(lines.error(NO_ASSIGNMENT)),
                (_, Some('=')) => {
                    self.at += 1;
                    return Record::new(line, name.into(), self.read_value(lines)?.into()).map(Some);
                }
                // `export NAME` assigns nothing.
                (_, None | Some(' ' | '\t' | ';')) if self.is_export || name == "export" => {
                    self.is_export = true
                }
                _ => return Err(lines.error(NO_ASSIGNMENT)),
            }
        }
    }

    fn read_value(&mut self, lines: &mut Lines<impl BufRead>) -> Result<String, BadLine> {
        let (line, mut value, mut quote) = (lines.number, String::new(), None);
        // A blank does not end the value within `${NAME:-a b}`.
        let mut open_braces = 0_usize;
        while value.len() <= VALUE_BYTES_MAX_MAX {
            let mut chars = self.rest().chars();
            let (c, next) = match (chars.next(), quote) {
                (None, None) => break,
                (Some(' ' | '\t' | ';'), None) if open_braces == 0 => break,
                (None, Some(_)) => {
                    self.go_to(&lines.read()?.ok_or_else(|| BadLine::new(line, "a quote is not closed"))?);
                    value.push('\n');
                    continue;
                }
                (Some(c), _) => (c, chars.next()),
            };
            self.at += c.len_utf8();
            match (c, next, quote) {
                _ if quote == Some(c) => quote = None,
                (.., Some('\'')) => value.push(c),
                ('\'' | '"', _, None) => quote = Some(c),
                ('\\', None, _) => self.continue_on_next(lines)?,
                ('\\', Some(escaped), _) if quote.is_none() || "$`\"\\".contains(escaped) => {
                    self.at += escaped.len_utf8();
                    value.push(escaped);
                }
                ('$', Some('\'' | '"'), None) => {
                    return Err(lines.error("quotes after a $ are not supported: use plain single quotes"))
                }
                ('`', ..) | ('$', Some('('), _) | ('|' | '&' | '<' | '>' | '(' | ')', _, None) => {
                    return Err(lines.error(NO_ASSIGNMENT))
                }
                _ => {
                    let is_home = c == '~' && quote.is_none() && (value.is_empty() || value.ends_with(':'));
                    let is_variable = |next: char| next.is_ascii_alphanumeric() || "_{$!?#@*-".contains(next);
                    if !self.keeps_variables && (is_home || (c == '$' && next.is_some_and(is_variable))) {
                        return Err(BadLine::of_variable(line));
                    }
                    open_braces += usize::from((c, next) == ('$', Some('{')));
                    open_braces = open_braces.saturating_sub(usize::from(c == '}'));
                    value.push(c);
                }
            }
        }
        Ok(value)
    }

    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    fn continue_on_next(&mut self, lines: &mut Lines<impl BufRead>) -> Result<(), BadLine> {
        let line = lines.number;
        self.go_to(&lines.read()?.ok_or_else(|| BadLine::new(line, "the input is cut off"))?);
        Ok(())
    }

    fn go_to(&mut self, line: &str) {
        *self = Self { is_export: self.is_export, ..Self::new(line, self.keeps_variables) };
    }
}

/// The value with which `text` begins for a shell, and whether another assignment follows. `None` if this line
/// alone has no value.
pub fn first_value(text: &str) -> Option<(String, bool)> {
    let mut statement = Statement::new(text, true);
    let value = statement.read_value(&mut Lines::new(io::empty(), b'\n', 0)).ok()?;
    // Without a blank, a semicolon is more likely data, as in `Server=db;Port=1`.
    let rest = statement.rest().trim_start_matches(';');
    let has_more = rest.starts_with(BLANKS)
        && match split_name(rest.trim_start()) {
            ("", after) => after == "\\",
            (name, after) => name == "export" || after.starts_with('='),
        };
    Some((value, has_more))
}

fn split_name(text: &str) -> (&str, &str) {
    let is_part = |at: usize, c: char| c.is_ascii_alphabetic() || c == '_' || (at > 0 && c.is_ascii_digit());
    text.split_at(text.char_indices().find(|(at, c)| !is_part(*at, *c)).map_or(text.len(), |(at, _)| at))
}
