//! Finds the secret in what `vault kv get -format=json` prints.

use std::io::BufRead;

use super::scanner::{Scalar, Scanner};
use crate::commands::import::expiry;
use crate::commands::import::flags::FormatArgs;
use crate::commands::import::record::BadLine;

/// The JSON of the object of keys, and the number of lines before it.
pub fn secret(input: impl BufRead, skipped: u64, args: &FormatArgs) -> Result<(String, u64), BadLine> {
    let mut scanner = Scanner::new(input, skipped);
    let [data, lease] = members(&mut scanner, ["data", "lease_id"])?;
    if scanner.peek()?.is_some() {
        return Err(scanner.error("text follows the response from Vault: import one secret at a time"));
    }
    if let Some((lease, before)) = lease.filter(|_| !args.ignore_ttl) {
        expiry::refuse_if_set(before + 1, "lease_id", lease.text())?;
    }
    let (data, before) = object(data)?;
    // Version 2 of the engine wraps the secret once more. A secret of version 1 may have the same two names.
    let [inner, metadata] = members(&mut Scanner::new(data.as_bytes(), before), ["data", "metadata"])?;
    match metadata {
        Some((Scalar::Nested(metadata), _)) if metadata.contains("\"created_time\"") => object(inner),
        _ => Ok((data, before)),
    }
}

/// A value, and the number of lines before it.
type Member = Option<(Scalar, u64)>;

fn members(scanner: &mut Scanner<impl BufRead>, names: [&str; 2]) -> Result<[Member; 2], BadLine> {
    let mut found = [None, None];
    scanner.open(b'{', "expected an object, as `vault kv get -format=json` prints it")?;
    while let Some(name) = scanner.name()? {
        scanner.peek()?;
        let (before, value) = (scanner.line - 1, scanner.value()?);
        if let Some(at) = names.iter().position(|wanted| *wanted == name) {
            found[at] = Some((value, before));
        }
    }
    Ok(found)
}

fn object(data: Member) -> Result<(String, u64), BadLine> {
    match data {
        Some((Scalar::Nested(text), before)) => Ok((text, before)),
        _ => Err(BadLine::everywhere("it has no object \"data\", as for a version that Vault has deleted")),
    }
}
