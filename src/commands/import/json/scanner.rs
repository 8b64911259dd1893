//! Steps through JSON and counts its lines. It only finds where a value ends: serde_json checks and decodes it.
//!
//! serde_json alone cannot pause within an array, and would turn the number `12.50` into `12.5`. The streaming readers that take
//! comments and trailing commas do not return a nested value as it is written, which is what gets stored.

use std::fmt::Display;
use std::io::BufRead;

use serde::de::IgnoredAny;

use crate::commands::import::lines::{LINE_BYTES_MAX, NOT_UTF8};
use crate::commands::import::record::{quote, BadLine};

const CUT_OFF: &str = "the input is cut off";
const NO_COMMENT: &str = "comments in JSON begin with // or /*";

#[derive(Debug, PartialEq, Eq)]
pub enum Scalar {
    Null,
    Text(String),
    /// A number, `true` or `false`, as it is written.
    Literal(String),
    /// An object or an array, as it is written.
    Nested(String),
}

impl Scalar {
    pub fn text(&self) -> &str {
        match self {
            Self::Null => "",
            Self::Text(text) | Self::Literal(text) | Self::Nested(text) => text,
        }
    }
}

pub struct Scanner<R> {
    input: R,
    pub line: u64,
    /// The last token opened an object or an array, so no comma comes next.
    is_at_first: bool,
}

impl<R: BufRead> Scanner<R> {
    pub fn new(input: R, skipped_lines: u64) -> Self {
        Self { input, line: skipped_lines + 1, is_at_first: false }
    }

    pub fn error(&self, reason: impl Display) -> BadLine {
        BadLine::new(self.line, reason)
    }

    /// The first byte of the next token. Comments, and byte order marks as between joined files, count as space.
    pub fn peek(&mut self) -> Result<Option<u8>, BadLine> {
        loop {
            match self.buffer()?.first().copied() {
                Some(b'\n') => self.line += 1,
                Some(b' ' | b'\t' | b'\r' | 0xef | 0xbb | 0xbf) => {}
                Some(b'/') => {
                    self.skip_comment()?;
                    continue;
                }
                other => return Ok(other),
            }
            self.input.consume(1);
        }
    }

    /// Enters an object or an array.
    pub fn open(&mut self, bracket: u8, expected: &str) -> Result<(), BadLine> {
        self.expect(bracket, expected)?;
        self.is_at_first = true;
        Ok(())
    }

    /// Whether the array or object has another part. If not, leaves it.
    pub fn has_more(&mut self, close: u8) -> Result<bool, BadLine> {
        let is_at_first = std::mem::take(&mut self.is_at_first);
        if !is_at_first && self.peek()? != Some(close) {
            self.expect(b',', if close == b'}' { "expected , or }" } else { "expected , or ]" })?;
        }
        // The settings of .NET may have a comma after the last part.
        if self.peek()? == Some(close) {
            self.input.consume(1);
            return Ok(false);
        }
        Ok(true)
    }

    /// The name of the next member of an object. `None` at its end.
    pub fn name(&mut self) -> Result<Option<String>, BadLine> {
        if !self.has_more(b'}')? {
            return Ok(None);
        }
        if self.peek()? != Some(b'"') {
            return Err(self.unexpected("expected a name in double quotes"));
        }
        let name = self.value()?.text().to_owned();
        self.expect(b':', "expected : after a name")?;
        Ok(Some(name))
    }

    pub fn value(&mut self) -> Result<Scalar, BadLine> {
        let Some(first @ (b'"' | b'{' | b'[' | b'-' | b'0'..=b'9' | b't' | b'f' | b'n')) = self.peek()?
        else {
            return Err(self.unexpected("expected a value, such as text in double quotes"));
        };
        let line = self.line;
        let text = String::from_utf8(self.cut_value()?).map_err(|_| BadLine::new(line, NOT_UTF8))?;
        let invalid = |error: serde_json::Error| {
            // serde has seen only this value, so its line number would mislead.
            let message = error.to_string();
            let reason = message.rsplit_once(" at line ").map_or(&*message, |(reason, _)| reason);
            BadLine::new(line, format!("{} is not valid JSON: {reason}", quote(&text)))
        };
        if first == b'"' {
            return serde_json::from_str(&text).map(Scalar::Text).map_err(invalid);
        }
        serde_json::from_str::<IgnoredAny>(&text).map_err(invalid)?;
        Ok(match first {
            b'n' => Scalar::Null,
            b'{' | b'[' => Scalar::Nested(text),
            _ => Scalar::Literal(text),
        })
    }

    pub fn unexpected(&mut self, expected: &str) -> BadLine {
        match self.peek() {
            Ok(None) => self.error(CUT_OFF),
            Ok(Some(b'#')) => self.error(NO_COMMENT),
            Ok(Some(_)) => self.error(expected),
            Err(error) => error,
        }
    }

    fn expect(&mut self, byte: u8, expected: &str) -> Result<(), BadLine> {
        if self.peek()? != Some(byte) {
            return Err(self.unexpected(expected));
        }
        self.input.consume(1);
        Ok(())
    }

    fn skip_comment(&mut self) -> Result<(), BadLine> {
        let end: &[u8] = match [self.next_byte()?, self.next_byte()?] {
            [_, Some(b'/')] => b"\n",
            [_, Some(b'*')] => b"*/",
            _ => return Err(self.error(NO_COMMENT)),
        };
        let (line, mut last) = (self.line, [0; 2]);
        while !last.ends_with(end) {
            match self.next_byte()? {
                Some(b'\r') | None if end == b"\n" => break,
                Some(byte) => last = [last[1], byte],
                None => return Err(BadLine::new(line, "a comment is not closed")),
            }
        }
        Ok(())
    }

    fn next_byte(&mut self) -> Result<Option<u8>, BadLine> {
        let byte = self.buffer()?.first().copied();
        self.input.consume(usize::from(byte.is_some()));
        self.line += u64::from(byte == Some(b'\n'));
        Ok(byte)
    }

    fn buffer(&mut self) -> Result<&[u8], BadLine> {
        let line = self.line;
        self.input.fill_buf().map_err(|error| BadLine::new(line, error))
    }

    /// Values are always within an object or an array, so a token follows each.
    fn cut_value(&mut self) -> Result<Vec<u8>, BadLine> {
        let (mut value, mut extent) = (Vec::new(), Extent::default());
        while value.len() < LINE_BYTES_MAX {
            let bytes = self.buffer()?;
            if bytes.is_empty() {
                return Err(self.error(CUT_OFF));
            }
            let end = bytes.iter().position(|byte| !extent.includes(*byte));
            let taken = end.unwrap_or(bytes.len());
            value.extend_from_slice(&bytes[..taken]);
            self.input.consume(taken);
            self.line += std::mem::take(&mut extent.line_breaks);
            match end {
                Some(_) if extent.is_in_text => return Err(self.error("a quote is not closed")),
                Some(_) => return Ok(value),
                None => {}
            }
        }
        Err(self.error(format!("a value is longer than {LINE_BYTES_MAX} bytes")))
    }
}

/// Follows the quotes and brackets of one value.
#[derive(Default)]
struct Extent {
    depth: usize,
    is_in_text: bool,
    is_escaped: bool,
    line_breaks: u64,
}

impl Extent {
    fn includes(&mut self, byte: u8) -> bool {
        let is_escaped = std::mem::take(&mut self.is_escaped);
        match byte {
            b'\n' if self.is_in_text => return false,
            _ if is_escaped => {}
            b'"' => self.is_in_text = !self.is_in_text,
            _ if self.is_in_text => self.is_escaped = byte == b'\\',
            b',' | b':' | b'}' | b']' | b'/' | b' ' | b'\t' | b'\r' | b'\n' if self.depth == 0 => {
                return false
            }
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            b'\n' => self.line_breaks += 1,
            _ => {}
        }
        true
    }
}
