//! The fields of a certificate that rustls does not offer (RFC 5280, section 4.1). Nothing here verifies them.

use std::time::Duration;

use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, GeneralName, X509Certificate};

use crate::unusable::Unusable;

pub struct Fields<'a> {
    /// Since the Unix epoch, to which earlier dates are raised.
    pub not_before: Duration,
    pub not_after: Duration,
    pub parsed: X509Certificate<'a>,
}

impl<'a> Fields<'a> {
    pub fn of(certificate: &'a [u8]) -> Result<Self, Unusable> {
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(Unusable::other)?;
        let dates = [parsed.validity.not_before, parsed.validity.not_after];
        let [not_before, not_after] =
            dates.map(|date| Duration::from_secs(date.timestamp().max(0).cast_unsigned()));
        Ok(Self { not_before, not_after, parsed })
    }

    /// The Unix seconds at which it becomes valid and invalid.
    pub fn changes(&self) -> [u64; 2] {
        [self.not_before.as_secs(), self.not_after.as_secs() + 1]
    }

    /// Of several, the last one counts, as in etcd. It is empty if there is none, and `None` if it is no text.
    pub fn common_name(&self) -> Option<String> {
        self.parsed.subject.iter_common_name().last().map_or(Some(String::new()), text)
    }

    pub fn organizational_unit(&self) -> Option<String> {
        self.parsed.subject.iter_organizational_unit().last().and_then(text)
    }

    pub fn alternative_names(&self) -> Result<&[GeneralName<'a>], Unusable> {
        let names = self.parsed.subject_alternative_name().map_err(Unusable::other)?;
        Ok(names.map_or(&[], |names| &names.value.general_names))
    }
}

fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        Tag::BmpString => {
            let units = bytes.chunks(2).map(|unit| unit.try_into().ok().map(u16::from_be_bytes));
            String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
        }
        _ => None,
    }
}
