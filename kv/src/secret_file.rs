//! Reads a file of cluster secrets as people write it: with comments, a byte order mark, and mistakes.
//!
//! Invariant: a line that can be guessed never becomes a secret, but one that is a secret already stays one.

use std::collections::HashSet;

use crate::bad_input::BadInput;
use crate::limits::CLUSTER_SECRET_BYTES_MIN;
use crate::text::trim;

/// Of ten million lines of 32 random digits, fewer than one has less.
const DIFFERENT_CHARS_MIN: usize = 6;
/// A line that repeats itself after this many bytes is one word, typed until it was long enough.
const REPEATED_BYTES_MAX: usize = 12;
const WORDS_MIN: usize = 4;
const ADVICE: &str = "`(umask 077; openssl rand -base64 32 > FILE)` creates a secret";

/// The secrets in `text`. `in_use` has those that the node has run with, one in each line. They are kept exactly as they are.
pub(crate) fn secret_lines<'t>(text: &'t str, in_use: &'t str) -> Result<Vec<&'t str>, BadInput> {
    let invalid = |reason| Err(BadInput::Parameter { name: "the cluster secret", reason });
    let in_use = || in_use.lines().map(str::trim).filter(|known| known.len() >= CLUSTER_SECRET_BYTES_MIN);
    let (mut secrets, mut guessable) = (Vec::new(), None);
    for (number, written) in (1..).zip(text.lines().map(str::trim)) {
        let line = trim(written);
        // An editor adds or moves a byte order mark unseen.
        let same = in_use().find(|known| *known == written);
        if let Some(known) = same.or_else(|| in_use().find(|known| trim(known) == line)) {
            secrets.push(known);
        } else if line.contains('\0') {
            return invalid(format!("line {number} is not UTF-8: save the same secret with this encoding"));
        } else if line.is_empty() || is_comment(line) {
            continue;
        } else if line.len() < CLUSTER_SECRET_BYTES_MIN {
            return invalid(format!(
                "line {number} has {} characters, but at least {CLUSTER_SECRET_BYTES_MIN} random characters are needed. \
                 Each line is a secret of its own, or a comment that begins with #; {ADVICE}",
                line.chars().count()
            ));
        } else {
            guessable = guessable.or(flaw(line).map(|flaw| (number, flaw)));
            secrets.push(line);
        }
    }
    match guessable {
        Some((number, flaw)) => invalid(format!("line {number} is not random: {flaw}; {ADVICE}")),
        None if secrets.is_empty() => invalid(format!("it has only empty lines and comments (#); {ADVICE}")),
        None => Ok(secrets),
    }
}

fn is_comment(line: &str) -> bool {
    line.starts_with('#')
}

/// Why a line is plainly not random. This finds mistakes; it does not measure strength.
pub(crate) fn flaw(line: &str) -> Option<&'static str> {
    // Only a secret that is in use can have the mark. A new node would read its file differently.
    if line.starts_with('\u{feff}') {
        return Some("it begins with a byte order mark");
    }
    let line = trim(line);
    let bytes = line.as_bytes();
    let repeats_after = |period| bytes.iter().zip(bytes.iter().skip(period)).all(|(a, b)| a == b);
    if is_comment(line) {
        Some("it is a comment")
    } else if line.contains(char::is_whitespace) {
        Some("it has spaces")
    } else if line.chars().collect::<HashSet<_>>().len() < DIFFERENT_CHARS_MIN
        || (1..=REPEATED_BYTES_MAX).any(repeats_after)
    {
        Some("it repeats a few characters")
    } else {
        is_words(line).then_some("it consists of words")
    }
}

fn is_words(line: &str) -> bool {
    let is_word = |word: &str| {
        word.chars().all(|c| c.is_ascii_alphabetic())
            && (word.chars().all(char::is_uppercase) || word.chars().skip(1).all(char::is_lowercase))
    };
    let words = || line.split(|c: char| c.is_ascii_punctuation()).filter(|word| !word.is_empty());
    words().count() >= WORDS_MIN && words().all(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_that_a_new_node_would_read_differently_is_reported() {
        let secret = "q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=";
        assert_eq!(flaw(&format!("\u{feff}{secret}")), Some("it begins with a byte order mark"));
        let utf16 = String::from_iter(secret.chars().flat_map(|c| [c, '\0']));
        assert!(secret_lines(&utf16, secret).is_err_and(|error| error.to_string().contains("UTF-8")));
    }

    const SECRET: &str = "q3Jx0mV8c1T+Zr5uLw9aHk2dYe7NfB4sGp6iXo/CtUM=";
    const COMMENT: &str = "# The secret of our cluster, do not share";

    fn refusal(text: &str) -> String {
        secret_lines(text, "").expect_err("refused").to_string()
    }

    #[test]
    fn comments_and_byte_order_marks_are_no_secrets() {
        for text in [
            format!("{COMMENT}\n{SECRET}\n"),
            format!("\u{feff}{SECRET}"),
            format!("\u{feff}{COMMENT}\r\n\r\n  {SECRET} \r\n  # short\r\n"),
            format!("{COMMENT}\n\u{feff}{SECRET}\n{COMMENT}"),
        ] {
            assert_eq!(secret_lines(&text, ""), Ok(vec![SECRET]), "{text:?}");
        }
        assert!(refusal(COMMENT).contains("only empty lines and comments"));
    }

    #[test]
    fn a_line_that_is_not_random_is_named_but_not_shown() {
        for line in [
            "// The secret of our cluster, do not share",
            &format!("{SECRET} # production"),
            "================================",
            "00000000000000000000000000000001",
            "changemechangemechangemechangeme",
            "12345678901234567890123456789012",
            "<REPLACE_WITH_THE_SECRET_OF_THE_CLUSTER>",
            "Our-very-secret-production-cluster",
        ] {
            let refusal = refusal(&format!("{COMMENT}\n{SECRET}\n{line}"));
            assert!(refusal.contains("line 3 is not random") && !refusal.contains(line), "{refusal}");
        }
        let wrapped = refusal(&format!("{SECRET}\nGp6iXo/CtUM="));
        assert!(wrapped.contains("line 2 has 12 characters") && wrapped.contains("Each line"), "{wrapped}");
    }

    #[test]
    fn random_lines_of_any_alphabet_are_accepted() {
        for line in [
            SECRET,
            "9f1c07be5a3d48e2b6c0d7a41e58f923",
            "3f2b8c1e-7d4a-4e09-b5c6-a81d0f97e2c3",
            "kqzvhdmwtxrbnjfyclgpsaeuoiwhzkqd",
            "70318846295104735529861047392158",
            "x-Tq_bRw-LmZe_KpVa-HdYu_NcFs-GjWo",
        ] {
            assert_eq!(flaw(line), None, "{line}");
        }
    }

    /// Through the steps that replace it. Afterwards it is a comment like any other.
    #[test]
    fn a_secret_in_use_stays_until_its_line_is_removed() {
        let (first, second) = (format!("{COMMENT}\n{SECRET}"), format!("# new\n{SECRET}\n{COMMENT}"));
        assert_eq!(secret_lines(&first, &first), Ok(vec![COMMENT, SECRET]));
        assert_eq!(secret_lines(&second, &first), Ok(vec![SECRET, COMMENT]));
        assert_eq!(secret_lines(SECRET, &second), Ok(vec![SECRET]));
        assert_eq!(secret_lines(&first, SECRET), Ok(vec![SECRET]));

        let marked = format!("\u{feff}{SECRET}");
        for text in [&marked, SECRET] {
            assert_eq!(secret_lines(text, &marked), Ok(vec![marked.as_str()]));
            assert_eq!(secret_lines(text, SECRET), Ok(vec![SECRET]));
        }
    }
}
