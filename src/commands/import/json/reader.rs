//! Walks through the outermost objects and arrays, from one record to the next.

use std::io::BufRead;

use super::encoded::Base64Signs;
use super::fields::{into_text, Fields};
use super::scanner::Scanner;
use super::shape::Shape;
use crate::commands::import::completeness::Completeness;
use crate::commands::import::flags::{Format, FormatArgs};
use crate::commands::import::record::{BadLine, Notes, Record};
use crate::commands::import::sample::Sample;

#[derive(Clone, Copy)]
enum Place {
    Outside,
    InArray,
    InObject,
    InAnswer,
    AfterObject,
}

pub struct Json<R> {
    scanner: Scanner<R>,
    shape: Shape,
    args: FormatArgs,
    place: Place,
    /// Without `--format`, the first record decides whether all are in Base64.
    format: Option<Format>,
    /// Whether any record had a value. `None` before the first.
    has_values: Option<bool>,
    /// Whether an object of keys has the names `key` and `value`.
    has_record_names: [bool; 2],
    base64_signs: Base64Signs,
}

impl<R: BufRead> Json<R> {
    pub fn new(input: R, sample: &Sample, args: &FormatArgs) -> Self {
        Self::of_shape(Scanner::new(input, sample.skipped), Shape::detect(sample, args), args)
    }

    /// For the object of keys from an answer of Vault, which has `skipped` lines before it.
    pub fn of_secret(input: R, skipped: u64, args: &FormatArgs) -> Self {
        let args = FormatArgs { format: Some(Format::Vault), ..args.clone() };
        Self::of_shape(Scanner::new(input, skipped), Shape::Object, &args)
    }

    fn of_shape(scanner: Scanner<R>, shape: Shape, args: &FormatArgs) -> Self {
        Self {
            scanner,
            shape,
            args: args.clone(),
            place: Place::Outside,
            format: args.format.or((shape == Shape::EtcdAnswer).then_some(Format::Etcd)),
            has_values: None,
            has_record_names: [false; 2],
            base64_signs: Base64Signs::default(),
        }
    }

    pub fn format(&self) -> Format {
        self.format.unwrap_or(if self.shape == Shape::Lines { Format::Ndjson } else { Format::Json })
    }

    pub fn read(
        &mut self,
        completeness: &mut Completeness,
        notes: &mut Notes,
    ) -> Result<Option<Record>, BadLine> {
        loop {
            self.place = match self.place {
                Place::Outside | Place::AfterObject if self.scanner.peek()?.is_none() => return self.end(),
                Place::Outside if self.shape == Shape::Lines => {
                    return self.read_record(completeness, notes).map(Some)
                }
                Place::Outside => self.enter()?,
                Place::InArray if self.scanner.has_more(b']')? => {
                    return self.read_record(completeness, notes).map(Some)
                }
                Place::InArray if self.shape == Shape::EtcdAnswer => Place::InAnswer,
                Place::InArray => Place::Outside,
                Place::InAnswer => self.read_part_of_answer(completeness)?,
                Place::InObject => match self.scanner.name()? {
                    Some(name) => return self.read_member(name).map(Some),
                    None => Place::AfterObject,
                },
                Place::AfterObject => {
                    let reason =
                        "text follows the object of keys: for one record per line, give --format ndjson";
                    return Err(self.scanner.unexpected(reason));
                }
            };
        }
    }

    fn enter(&mut self) -> Result<Place, BadLine> {
        let (bracket, expected, place) = match self.shape {
            Shape::Array => (b'[', "expected a JSON array", Place::InArray),
            Shape::EtcdAnswer => (b'{', "expected a response from etcd", Place::InAnswer),
            _ => (b'{', "expected a JSON object or array", Place::InObject),
        };
        self.scanner.open(bracket, expected).map(|()| place)
    }

    fn read_part_of_answer(&mut self, completeness: &Completeness) -> Result<Place, BadLine> {
        let Some(name) = self.scanner.name()? else { return Ok(Place::Outside) };
        if name == "kvs" {
            return self.scanner.open(b'[', "\"kvs\" must be an array").map(|()| Place::InArray);
        }
        if self.scanner.value()?.text() == "true" && name == "more" {
            completeness.refuse_part(self.scanner.line, "etcd has more keys than this response holds")?;
        }
        Ok(Place::InAnswer)
    }

    fn read_record(&mut self, completeness: &mut Completeness, notes: &mut Notes) -> Result<Record, BadLine> {
        let fields = Fields::read(&mut self.scanner, &self.args, notes)?;
        match (self.has_values, fields.origin()) {
            (None, origin) => self.format = self.format.or(origin),
            (Some(_), Some(origin)) if self.args.format.is_none() && origin != self.format() => {
                let reason =
                    format!("this record looks like {origin}, but the first does not: give --format");
                return Err(self.scanner.error(reason));
            }
            _ => {}
        }
        self.has_values = Some(self.has_values == Some(true) || fields.has_value());
        fields.report_marks(completeness)?;
        if self.format.is_none() {
            self.base64_signs.add(fields.line, fields.undeclared_text());
        }
        fields.into_record(self.format(), &self.args)
    }

    fn read_member(&mut self, name: String) -> Result<Record, BadLine> {
        let line = self.scanner.line;
        for (seen, wanted) in self.has_record_names.iter_mut().zip(["key", "value"]) {
            *seen |= name.strip_suffix("_base64").unwrap_or(&name).eq_ignore_ascii_case(wanted);
        }
        if self.has_record_names == [true; 2] && self.args.format.is_none() {
            let reason = "an object with \"key\" and \"value\" could be one record (--format ndjson), \
                          or hold keys with these names (--format json)";
            return Err(BadLine::new(line, reason));
        }
        let value = into_text(&name, self.scanner.value()?, &self.args)
            .map_err(|reason| BadLine::new(line, reason))?;
        Record::new(line, name.into(), value.into())
    }

    fn end(&self) -> Result<Option<Record>, BadLine> {
        if self.format == Some(Format::Etcd) && self.has_values == Some(false) && self.args.format.is_none() {
            let reason =
                "no key has a value, as with `etcdctl get --keys-only`: --format etcd imports them as empty";
            return Err(BadLine::everywhere(reason));
        }
        self.base64_signs.check().map(|()| None)
    }
}
