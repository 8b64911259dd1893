//! The beginning of the input and its file name, from which the format is recognized.

use std::path::Path;

use super::lines::{Lines, LINE_BREAKS};

pub const SAMPLE_BYTES: usize = 64 * 1024;

pub struct Sample {
    text: String,
    is_whole_input: bool,
    /// In lower case. Empty for standard input.
    name: String,
    pub terminator: u8,
    /// Lines before the sample.
    pub skipped: u64,
}

impl Sample {
    pub fn new(start: &[u8], file: &Path, skipped: u64) -> Self {
        let text = String::from_utf8_lossy(start).into_owned();
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        Self {
            terminator: terminator(start),
            text,
            is_whole_input: start.len() < SAMPLE_BYTES,
            name,
            skipped,
        }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Without a last line that is cut off, which could favor the wrong delimiter.
    pub fn whole_lines(&self) -> &str {
        let cut = self.text.rsplit_once(char::from(self.terminator)).filter(|_| !self.is_whole_input);
        cut.map_or(&self.text, |(lines, _)| lines)
    }

    pub fn lines(&self) -> Lines<&[u8]> {
        Lines::new(self.whole_lines().as_bytes(), self.terminator, self.skipped)
    }

    /// The lines that are neither empty nor comments.
    pub fn content(&self) -> impl Iterator<Item = &str> {
        let lines = self.whole_lines().split(LINE_BREAKS);
        lines.filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'))
    }

    /// The number of the first line that is neither empty nor a comment.
    pub fn first_content_line(&self) -> u64 {
        let first = self.content().next();
        self.skipped + 1 + self.text.lines().position(|line| Some(line) == first).unwrap_or(0) as u64
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn has_extension(&self, extensions: &[&str]) -> bool {
        self.name.rsplit_once('.').is_some_and(|(_, extension)| extensions.contains(&extension))
    }

    /// Such as `.env`, `prod.env` and `.env.local`.
    pub fn is_named_env(&self) -> bool {
        self.name.split('.').skip(1).any(|part| part == "env") && !self.has_extension(&["csv", "tsv"])
    }
}

/// Excel for Mac can end rows with a carriage return alone.
pub fn terminator(start: &[u8]) -> u8 {
    let has_unquoted = |c| start.split(|byte| *byte == b'"').step_by(2).any(|part| part.contains(&c));
    if has_unquoted(b'\r') && !has_unquoted(b'\n') {
        b'\r'
    } else {
        b'\n'
    }
}
