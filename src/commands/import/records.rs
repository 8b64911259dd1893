//! Recognizes the encoding and the format of the input, and reads its records.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use super::completeness::Completeness;
use super::csv::{self, Csv};
use super::decode::to_utf8;
use super::env::{self, Env};
use super::flags::{Format, FormatArgs};
use super::json::{self, is_json, Json};
use super::lines::Lines;
use super::properties::Properties;
use super::record::{BadLine, Notes, Record};
use super::sample::{terminator, Sample, SAMPLE_BYTES};
use super::{docker, flatten, foreign, kubernetes, tree};

type Text<'a> = Box<dyn BufRead + 'a>;

enum Reader<'a> {
    Csv(Csv, Lines<Text<'a>>),
    Env(Env, Lines<Text<'a>>),
    Docker(Lines<Text<'a>>),
    Properties(Properties, Lines<Text<'a>>),
    /// The whole input has been read.
    Document(Format, std::vec::IntoIter<Record>),
    Json(Json<Text<'a>>),
}

/// Must not be read further after an error.
pub struct Records<'a> {
    reader: Reader<'a>,
    prefix: Vec<u8>,
    completeness: Completeness,
    pub notes: Notes,
}

impl<'a> Records<'a> {
    /// Of `file`, only the name is used.
    pub fn new(input: impl Read + 'a, file: &Path, args: &FormatArgs) -> Result<Self, BadLine> {
        let (start, input) = look_ahead(input).map_err(BadLine::everywhere)?;
        if let Some(reason) = foreign::binary(&start) {
            return Err(BadLine::everywhere(reason));
        }
        let text = to_utf8(&start, input, args.encoding).and_then(|text| skip_lines(text, args.skip_lines));
        let (start, text) = text.and_then(look_ahead).map_err(BadLine::everywhere)?;
        if start.iter().take_while(|byte| **byte != b'\n').any(|byte| *byte == 0) {
            return Err(BadLine::everywhere("it is not UTF-8 text: name its encoding with --encoding"));
        }
        let (sample, mut notes) = (Sample::new(&start, file, args.skip_lines), Notes::default());
        let lines = |text| Lines::new(text, sample.terminator, sample.skipped);
        let format = match args.format {
            _ if args.flatten => flatten::detect(&sample, args)?,
            Some(given) => given,
            None => detect(&sample, args)?,
        };
        let completeness = Completeness::new(args.partial);
        let reader = match format {
            _ if args.flatten => {
                let documents = tree::read(text, format, sample.skipped)?;
                Reader::Document(format, flatten::flatten(documents, args)?.into_iter())
            }
            Format::Yaml | Format::Toml => {
                return Err(BadLine::everywhere(format!("{format} needs --flatten")))
            }
            Format::Csv | Format::Tsv => Reader::Csv(Csv::new(&sample, args, &mut notes)?, lines(text)),
            Format::Env | Format::Shell => Reader::Env(Env::new(format, &sample, args), lines(text)),
            Format::Docker => Reader::Docker(lines(text)),
            Format::Properties => {
                Reader::Properties(Properties { keeps_variables: args.keep_variables }, lines(text))
            }
            Format::Kubernetes => {
                Reader::Document(format, kubernetes::read(text, &sample, args, &completeness)?.into_iter())
            }
            Format::Vault => {
                let (secret, skipped) = json::vault::secret(text, sample.skipped, args)?;
                Reader::Json(Json::of_secret(Box::new(Cursor::new(secret)), skipped, args))
            }
            Format::Ndjson | Format::Json | Format::Consul | Format::Etcd => {
                Reader::Json(Json::new(text, &sample, args))
            }
        };
        Ok(Self { reader, prefix: Vec::new(), completeness, notes })
    }

    /// Puts `prefix` before every key.
    pub fn with_prefix(self, prefix: &[u8]) -> Self {
        Self { prefix: prefix.to_vec(), ..self }
    }

    /// Final once a record has been read.
    pub fn format(&self) -> Format {
        match &self.reader {
            Reader::Csv(csv, _) => csv.format(),
            Reader::Env(env, _) => env.format,
            Reader::Docker(_) => Format::Docker,
            Reader::Properties(..) => Format::Properties,
            Reader::Document(format, _) => *format,
            Reader::Json(json) => json.format(),
        }
    }
}

impl Iterator for Records<'_> {
    type Item = Result<Record, BadLine>;

    fn next(&mut self) -> Option<Self::Item> {
        let record = match &mut self.reader {
            Reader::Csv(csv, lines) => csv.read(lines, &mut self.completeness),
            Reader::Env(env, lines) => env.read(lines, &mut self.completeness),
            Reader::Docker(lines) => docker::read(lines, &mut self.completeness),
            Reader::Properties(properties, lines) => properties.read(lines, &mut self.completeness),
            Reader::Document(_, records) => Ok(records.next()),
            Reader::Json(json) => json.read(&mut self.completeness, &mut self.notes),
        };
        match record.transpose() {
            Some(record) => Some(record.and_then(|record| record.with_prefix(&self.prefix))),
            None => self.completeness.check().err().map(Err),
        }
    }
}

/// The beginning of the input, and all of it.
fn look_ahead<'a>(mut input: impl Read + 'a) -> io::Result<(Vec<u8>, Text<'a>)> {
    let mut start = Vec::new();
    input.by_ref().take(SAMPLE_BYTES as u64).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(BufReader::new(Cursor::new(start).chain(input)))))
}

fn skip_lines<'a>(text: impl Read + 'a, count: u64) -> io::Result<Text<'a>> {
    let (start, mut text) = look_ahead(text)?;
    let terminator = terminator(&start);
    for _ in 0..count {
        if text.skip_until(terminator)? == 0 {
            return Err(io::Error::other(format!("it has fewer lines than --skip-lines {count}")));
        }
    }
    Ok(text)
}

/// Which reader fits. That reader tells the formats of its family apart.
fn detect(sample: &Sample, args: &FormatArgs) -> Result<Format, BadLine> {
    if is_json(sample) {
        return Ok(json::wrapper(sample, args).unwrap_or(Format::Json));
    }
    if sample.content().next().is_some_and(|line| line.starts_with("```")) && !csv::fits(sample, args) {
        return Err(BadLine::everywhere("it is a code block of Markdown: remove the lines with ```"));
    }
    let has_csv_flags = args.delimiter.is_some_and(|delimiter| delimiter != '=')
        || args.header
        || args.no_header
        || args.has_columns();
    if let Some(format) = declared_format(sample).filter(|_| !has_csv_flags) {
        return Ok(format);
    }
    let is_meant_as_csv = sample.has_extension(&["csv", "tsv"]) || args.delimiter.is_some();
    let fits_csv = csv::fits(sample, args);
    if has_csv_flags
        || (is_meant_as_csv && fits_csv && !sample.is_named_env())
        || csv::declared_delimiter(sample.text()).is_some()
    {
        return Ok(Format::Csv);
    }
    if let Some(reason) = foreign::text(sample) {
        let advice = if fits_csv { ". If it is CSV, give --format csv" } else { "" };
        return Err(BadLine::everywhere(format!("{reason}{advice}")));
    }
    let Some(first) = sample.content().next() else {
        return Ok(if sample.is_named_env() { Format::Env } else { Format::Csv });
    };
    let Some((_, value)) = env::split(first) else {
        // Such as `peers[0]=x,y`.
        if sample.content().all(|line| env::split(&line.replace(['[', ']'], "")).is_some()) {
            let reason =
                "this could be a property, or a row of CSV: give --format properties or --format csv";
            return Err(BadLine::new(sample.first_content_line(), reason));
        }
        return Ok(if sample.is_named_env() && !fits_csv { Format::Env } else { Format::Csv });
    };
    let is_surely_env = first.starts_with("export ") || value.trim_start().starts_with(['"', '\'']);
    if sample.is_named_env() || is_surely_env || !fits_csv {
        return Ok(Format::Env);
    }
    if sample.content().any(|line| !line.contains('=')) {
        return Ok(Format::Csv);
    }
    let reason = "this could be KEY=value, or a row of CSV: give --format env or --format csv";
    Err(BadLine::new(sample.first_content_line(), reason))
}

/// The format that the name of the file or its first lines state.
fn declared_format(sample: &Sample) -> Option<Format> {
    let first_line = sample.text().lines().next()?.trim_end();
    let first = sample.content().next()?;
    if sample.has_extension(&["properties"]) {
        Some(Format::Properties)
    } else if sample.has_extension(&["sh", "bash", "envrc"])
        || (first_line.starts_with("#!/") && first_line.ends_with("sh"))
    {
        Some(Format::Shell)
    } else if sample.name() == "env.list" {
        // The name in Docker's manual.
        Some(Format::Docker)
    } else if (first.starts_with("---") || foreign::is_yaml_entry(first))
        && sample.content().any(|line| line.starts_with("apiVersion: "))
    {
        Some(Format::Kubernetes)
    } else {
        None
    }
}
