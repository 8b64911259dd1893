//! Makes text from the cluster or from a file safe to show: a terminal prints it, and obeys none of it.

use std::fmt::Write;

/// Characters that reorder the text around them (Unicode's `Bidi_Control`), break its line, or cannot be seen.
/// Joiners are not among them: emoji and several scripts need those.
pub fn is_misleading(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
    )
}

/// Keeps tabs and line breaks, also as CRLF. JSON stays valid and keeps its meaning.
pub fn escape_text(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        match character {
            '\n' | '\t' => escaped.push(character),
            '\r' if text[at..].starts_with("\r\n") => escaped.push(character),
            // JSON has these only as escapes.
            ..' ' => escaped.extend((character as u8).escape_ascii().map(char::from)),
            _ if character.is_control() || is_misleading(character) => {
                write!(escaped, "\\u{:04x}", u32::from(character)).expect("a string takes any text");
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Like [`escape_text`]. Bytes that are not UTF-8 become `\xff`.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks.map(|chunk| escape_text(chunk.valid()) + &chunk.invalid().escape_ascii().to_string()).collect()
}

/// Like [`escape_text`], for text that must stay on its line.
pub fn escape_line(text: &str) -> String {
    escape_text(&text.replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_and_directions_become_escapes() {
        let text = "\x1b[2J\x07\0\rx\x7f\u{9b}\u{202e}\u{2066}\u{61c}";
        assert_eq!(escape_text(text), r"\x1b[2J\x07\x00\rx\u007f\u009b\u202e\u2066\u061c");
        assert_eq!(escape_bytes(b"\xc3\xa9\x9b\xc3"), r"é\x9b\xc3");
        assert_eq!(escape_line("a\r\nb"), r"a\r\nb");
    }

    #[test]
    fn ordinary_text_stays() {
        let text = "a\tb\r\nGrüße, שלום, می\u{200c}خواهم, 👩\u{200d}💻 \\ \"\n";
        assert_eq!(escape_text(text), text);
    }

    #[test]
    fn json_keeps_its_meaning() {
        let all: String = ('\0'..=char::MAX).collect();
        let escaped = escape_text(&serde_json::to_string(&all).expect("a string"));
        assert!(!escaped.contains(|character: char| character.is_control() || is_misleading(character)));
        assert!(serde_json::from_str::<String>(&escaped).expect("JSON") == all);
    }
}
