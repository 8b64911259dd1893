//! Tells the names of columns from data.

const KEY_WORDS: &str = "key keys name names setting settings parameter param property variable var option attribute \
                         field config configuration path id schlüssel einstellung clé cle nom paramètre clave nombre \
                         chave nome chiave sleutel naam klucz nyckel ключ 键 キー";
const VALUE_WORDS: &str = "value values val wert valeur valor valore waarde wartość värde значение 值 値";
/// Common in headers, but also as data.
const OTHER_WORDS: &str =
    "data text content contents string description item entry env environment current new default";
/// Longer cells are data.
pub const NAME_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Name {
    Key,
    Value,
    Other,
}

/// What a cell such as `Setting name`, `configKey` or `Value (text)` names. `None` if it has any other word.
pub fn classify(cell: &str) -> Option<Name> {
    let words = words(Some(cell).filter(|cell| cell.len() <= NAME_BYTES_MAX)?);
    let mut name = None;
    for word in words.split_whitespace() {
        let is_in = |list: &str| list.split(' ').any(|known| known == word);
        name = match name {
            _ if is_in(VALUE_WORDS) => Some(Name::Value),
            Some(Name::Value) if is_in(KEY_WORDS) || is_in(OTHER_WORDS) => name,
            _ if is_in(KEY_WORDS) => Some(Name::Key),
            _ if is_in(OTHER_WORDS) => name.or(Some(Name::Other)),
            _ => return None,
        };
    }
    name
}

/// Whether one of the two names keys and the other values.
pub fn are_names(first: &str, second: &str) -> bool {
    matches!(
        classify(second).and_then(|second| Some((classify(first)?, second))),
        Some((Name::Key, Name::Value) | (Name::Value, Name::Key))
    )
}

/// Like [`are_names`], for a row that is not the first. In lower case, most names of columns are also likely as data.
pub fn are_likely_names(first: &str, second: &str) -> bool {
    let is_plain_name = || ["key", "name", "value"].iter().any(|name| is(first, name));
    are_names(first, second) && (first.starts_with(char::is_uppercase) || is_plain_name())
}

/// Compares names, without regard to case and padding.
pub fn is(cell: &str, name: &str) -> bool {
    cell.trim().trim_matches('"').to_lowercase() == name.trim().to_lowercase()
}

/// In lower case and separated by spaces, without decoration and a remark in brackets.
fn words(cell: &str) -> String {
    let cell = cell
        .split(['(', '['])
        .next()
        .unwrap_or(cell)
        .trim_matches(|c: char| c.is_whitespace() || "\"#*:".contains(c));
    let (mut words, mut follows_lower_case) = (String::new(), false);
    for c in cell.chars() {
        if c.is_uppercase() && follows_lower_case {
            words.push(' ');
        }
        follows_lower_case = c.is_lowercase();
        words.extend(if matches!(c, '_' | '-') { ' ' } else { c }.to_lowercase());
    }
    words
}
