//! Rewrites the forms that the JSON mapping of Protocol Buffers allows, and the generated decoders refuse: `null` for a field that is not
//! set, and a whole number with a fraction or an exponent.

/// A larger number with a fraction or an exponent may not be the one that its sender had.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// `json` must be valid. A field that is `null` gets an empty name, so it is ignored like any unknown one.
pub(crate) fn normalize(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    // The last string begins at this offset of `out`.
    let mut name_start = 0;
    let mut rest = json;
    while let Some(first) = rest.first() {
        let token = rest.split_off(..token_bytes(rest)).expect("a token lies within the text");
        match first {
            b'"' => name_start = out.len(),
            b'n' if out.trim_ascii_end().ends_with(b":") => {
                out.truncate(name_start);
                out.extend_from_slice(br#""":"#);
            }
            _ => {}
        }
        match whole_number(token) {
            Some(number) => out.extend_from_slice(number.to_string().as_bytes()),
            None => out.extend_from_slice(token),
        }
    }
    out
}

/// Returns the length of the string, number, word or single character with which `text` begins.
fn token_bytes(text: &[u8]) -> usize {
    if text[0] != b'"' {
        return text
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            .count()
            .max(1);
    }
    let mut at = 1;
    while text.get(at).is_some_and(|byte| *byte != b'"') {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    text.len().min(at + 1)
}

fn whole_number(token: &[u8]) -> Option<i64> {
    let is_float = matches!(token[0], b'-' | b'0'..=b'9') && token.iter().any(|byte| b".eE".contains(byte));
    let number: f64 = str::from_utf8(token).ok().filter(|_| is_float)?.parse().ok()?;
    (number.fract() == 0.0 && number.abs() < EXACT_MAX).then_some(number as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unset_fields_and_whole_numbers_change() {
        let normalized = |json: &str| String::from_utf8(normalize(json.as_bytes())).expect("still text");
        assert_eq!(
            normalized(r#"{"a" : null,"b":{"c":null},"d":60.0,"e":-1.5E3}"#),
            r#"{"":null,"b":{"":null},"d":60,"e":-1500}"#
        );
        let unchanged = r#"{"a":"x\":null 1.0","b":[null],"c":1.5,"d":9007199254740993,"e":1e30,"f":true}"#;
        assert_eq!(normalized(unchanged), unchanged);
    }
}
