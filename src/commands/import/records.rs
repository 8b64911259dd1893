//! Recognizes the encoding and the format of the input, and reads its records.

use std::io::{BufReader, Cursor, Read};
use std::iter::from_fn;

use clap::{Args, ValueEnum};
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::csv::{detect_delimiter, Csv};
use super::lines::Lines;
use super::ndjson;
use super::record::{BadLine, Record};

/// The format is recognized from this much of the input.
const SAMPLE_BYTES: usize = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Ndjson,
    Csv,
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct FormatArgs {
    /// Format of the input [default: detected]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// CSV: the character between key and value [default: comma, semicolon or tab]
    #[arg(long, value_name = "CHAR")]
    delimiter: Option<char>,
    /// CSV: skip the first row [default: only if it is key,value]
    #[arg(long)]
    header: bool,
    /// CSV: import the first row, even if it is key,value
    #[arg(long, conflicts_with = "header")]
    no_header: bool,
}

pub fn read(
    input: impl Read,
    args: FormatArgs,
) -> Result<impl Iterator<Item = Result<Record, BadLine>>, BadLine> {
    // Excel and PowerShell write byte order marks, and UTF-16.
    let mut input = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input);
    let mut start = Vec::new();
    input
        .by_ref()
        .take(SAMPLE_BYTES as u64)
        .read_to_end(&mut start)
        .map_err(|error| BadLine::new(1, error))?;
    let sample = String::from_utf8_lossy(&start);
    let terminator = detect_terminator(&sample);
    // A part of a line could favor the wrong delimiter.
    let whole_lines = sample.rsplit_once(char::from(terminator)).filter(|_| start.len() == SAMPLE_BYTES);
    let sample = whole_lines.map_or(&*sample, |(lines, _)| lines);
    let mut csv = match args.format.unwrap_or_else(|| detect_format(sample)) {
        Format::Ndjson => None,
        Format::Csv => {
            let delimiter = args.delimiter.map_or_else(|| detect_delimiter(sample, terminator), Ok)?;
            Some(Csv::new(delimiter, (args.header || args.no_header).then_some(args.header)))
        }
    };
    let mut lines = Lines::new(BufReader::new(Cursor::new(start).chain(input)), terminator);
    let records = from_fn(move || match &mut csv {
        Some(csv) => csv.read(&mut lines).transpose(),
        None => ndjson::read(&mut lines).transpose(),
    });
    Ok(records.fuse())
}

/// Excel for Mac can end rows with a carriage return alone.
fn detect_terminator(sample: &str) -> u8 {
    let has_unquoted = |c| sample.split('"').step_by(2).any(|part| part.contains(c));
    if has_unquoted('\r') && !has_unquoted('\n') {
        b'\r'
    } else {
        b'\n'
    }
}

/// A key such as `{user}:1` may begin a CSV file. Other JSON than NDJSON gets an error that says what is expected.
fn detect_format(sample: &str) -> Format {
    let mut visible = sample.chars().filter(|c| !c.is_whitespace());
    match (visible.next(), visible.next()) {
        (Some('{' | '['), Some('"' | '\'' | '{' | '[') | None) => Format::Ndjson,
        _ => Format::Csv,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `key=value|key=value`, or the error.
    fn parse_with(input: &[u8], args: FormatArgs) -> String {
        let show = |record: Record| {
            format!("{}={}", record.key.as_bytes().escape_ascii(), record.value.escape_ascii())
        };
        let pairs = read(input, args).and_then(|records| records.map(|record| record.map(show)).collect());
        pairs.map_or_else(|error| error.to_string(), |pairs: Vec<String>| pairs.join("|"))
    }

    fn parse(input: impl AsRef<[u8]>) -> String {
        parse_with(input.as_ref(), FormatArgs::default())
    }

    #[test]
    fn the_same_table_is_read_however_it_was_saved() {
        for text in [
            "a,\"1,5\"\nb,",
            "key,value\r\na,\"1,5\"\r\nb,\r\n",
            "key,value\ra,\"1,5\"\rb,\r",
            "\"Key\";\"Value\"\n\"a\";\"1,5\"\n\"b\";\"\"\n",
            "a;1,5\nb;\n",
            "a\t1,5\nb\t\n",
            "sep=|\r\na|1,5\r\nb|\r\n",
            "\n,,\nName,Value,\na,\"1,5\",\n \nb,,\n,,\n",
            "value,key\n\"1,5\",a\n,b\n",
            "key , value\na   , \"1,5\" \nb   , \n",
            "{\"key\":\"a\",\"value\":\"1,5\",\"revision\":3}\r\n\n{\"key_base64\":\"Yg==\",\"value\":\"\"}",
        ] {
            let marked = format!("\u{feff}{text}");
            let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!([parse(text), parse(marked), parse(utf16)], ["a=1,5|b="; 3], "{text:?}");
        }
    }

    #[test]
    fn fields_keep_every_character() {
        assert_eq!(parse("a,\"x\r\n\n\"\"y\"\"\"\n b , 007 \n"), r#"a=x\r\n\n\"y\"| b = 007 "#);
        assert_eq!(parse("{user}:1,{\"a\":1}\n#b,5\" disk\n"), r#"{user}:1={\"a\":1}|#b=5\" disk"#);
        assert_eq!(parse("a,b;c\n"), "a=b;c");
        assert_eq!(parse(""), "");
    }

    #[test]
    fn flags_override_what_is_detected() {
        let args = FormatArgs::default();
        assert_eq!(parse_with(b"a;1,5", FormatArgs { delimiter: Some(';'), ..args }), "a=1,5");
        assert_eq!(parse_with(b"id,text\na,1", FormatArgs { header: true, ..args }), "a=1");
        assert_eq!(parse_with(b"key,value", FormatArgs { no_header: true, ..args }), "key=value");
        assert_eq!(parse_with(b"{{a}},1", FormatArgs { format: Some(Format::Csv), ..args }), "{{a}}=1");
    }

    #[test]
    fn errors_name_the_line() {
        let cases: &[(&[u8], &str)] = &[
            (b"a,\"1\r\n2\"\r\n\r\nb\r\n", "line 4: it has one column"),
            (b"a,1\nb,2,3\n", "line 2: it has more than two columns"),
            (b"a,1\nb,\"2\nc,3\n", "line 2: a quote is not closed"),
            (b"a,\"1\"2\n", "line 1: text follows a closing quote"),
            (b"a,1\n,2\n", "line 2: a key must have at least one byte"),
            (b"a,1\nb,caf\xe9\n", "line 2: it is not UTF-8"),
            (b"Title,\nkey,value\n", "line 2: this looks like a header"),
            (b"a;1,5\n", "line 1: each of [',', ';'] could separate"),
            (br#"[{"key":"a","value":"1"}]"#, "line 1: each line must be an object"),
            (b"\n{\"key\":\"a\",\"revision\":1}", "line 2: \"value\" is missing"),
            (br#"{"items":[],"next":null}"#, "line 1: \"key\" is missing"),
            (br#"{"key":"a","value":1}"#, "line 1: invalid type: integer `1`, expected a string: each"),
            (br#"{"key":"a","value_base64":"?"}"#, "line 1: \"value_base64\" is not base64"),
            (br#"{"key":"a","value":"","value_base64":""}"#, "line 1: both"),
            (br#"{"error":"no leader"}"#, "line 1: the export is incomplete: no leader"),
        ];
        for (input, expected) in cases {
            assert!(parse(input).starts_with(expected), "{expected}: {}", parse(input));
        }
    }

    #[test]
    fn a_line_that_is_cut_off_is_an_error() {
        let line = r#"{"key":"é","value":"\u0000,","revision":12}"#.as_bytes();
        for end in 1..line.len() {
            let error = parse(&line[..end]);
            assert!(error.starts_with("line 1: the input is cut off"), "{end}: {error}");
        }
    }
}
