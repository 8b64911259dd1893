//! The fields of a certificate that rustls does not offer (RFC 5280, section 4.1). Nothing here verifies them.
//!
//! Only these are decoded. A parser of whole certificates, such as x509-cert, fails on a date before 1970, which etcd accepts.

use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};

/// The contents of the object identifiers 2.5.4.3 and 2.5.4.11.
pub const COMMON_NAME: &[u8] = &[0x55, 4, 3];
pub const ORGANIZATIONAL_UNIT: &[u8] = &[0x55, 4, 11];

pub struct Fields<'a> {
    pub is_version_1: bool,
    /// Since the Unix epoch.
    pub not_before: Duration,
    pub not_after: Duration,
    subject: AnyRef<'a>,
}

impl<'a> Fields<'a> {
    pub fn of(certificate: &'a [u8]) -> der::Result<Self> {
        let signed: AnyRef<'_> = SliceReader::new(AnyRef::from_der(certificate)?.value())?.decode()?;
        let mut fields = SliceReader::new(signed.value())?;
        // Version 1 leaves the version out. The serial number, the algorithm and the issuer follow.
        let is_version_1 = !Tag::peek(&fields)?.is_context_specific();
        for _ in 0..3 + usize::from(!is_version_1) {
            fields.tlv_bytes()?;
        }
        let mut validity = SliceReader::new(fields.decode::<AnyRef<'_>>()?.value())?;
        // Only a date before 1970 cannot be read.
        let not_before = time(validity.decode()?).unwrap_or_default();
        let not_after = time(validity.decode()?)?;
        Ok(Self { is_version_1, not_before, not_after, subject: fields.decode()? })
    }

    /// A part of the subject. Of several, the last one counts, as in etcd.
    pub fn attribute(&self, kind: &[u8]) -> der::Result<Option<String>> {
        let (mut sets, mut found) = (SliceReader::new(self.subject.value())?, None);
        while !sets.is_finished() {
            let mut set = SliceReader::new(sets.decode::<AnyRef<'_>>()?.value())?;
            while !set.is_finished() {
                let mut pair = SliceReader::new(set.decode::<AnyRef<'_>>()?.value())?;
                if pair.decode::<AnyRef<'_>>()?.value() == kind {
                    found = Some(text(pair.decode()?)?);
                }
            }
        }
        Ok(found)
    }
}

fn time(field: AnyRef<'_>) -> der::Result<Duration> {
    match field.tag() {
        Tag::UtcTime => field.decode_as().map(|time: UtcTime| time.to_unix_duration()),
        _ => field.decode_as().map(|time: GeneralizedTime| time.to_unix_duration()),
    }
}

fn text(field: AnyRef<'_>) -> der::Result<String> {
    let bytes = field.value();
    let text = match field.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        Tag::BmpString => {
            let units = bytes.chunks(2).map(|unit| unit.try_into().ok().map(u16::from_be_bytes));
            units.collect::<Option<Vec<_>>>().and_then(|units| String::from_utf16(&units).ok())
        }
        _ => None,
    };
    text.ok_or_else(|| field.tag().value_error().into())
}
