//! Checks a page of S3's listing before object_store reads it.
//!
//! Invariant: no page passes for the last one if the store says that more follow, and no name of a stranger makes it fail.

use object_store::path::Path;

use super::cause::{element, summary};

/// Returns the page without the names that object_store cannot represent.
pub(super) fn clean_page(page: &str) -> Result<String, String> {
    // object_store takes any XML without a token for the last page.
    let has_token = element(page, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    match element(page, "IsTruncated") {
        Some(flag) if !flag.eq_ignore_ascii_case("false") && !has_token => Err(
            "the object storage truncates the listing without a NextContinuationToken, so objects would be missed: use \
             one that supports ListObjectsV2. To restore, copy the archive into a directory with another tool"
                .into(),
        ),
        None if !page.contains("<ListBucketResult") => {
            Err(summary(&format!("the response is not a listing, so check AWS_ENDPOINT_URL: {page}")))
        }
        _ => Ok(without_strays(&without_strays(page, "Contents", "Key"), "CommonPrefixes", "Prefix")),
    }
}

/// Removes each `entry` whose `field` is no valid path.
fn without_strays(page: &str, entry: &str, field: &str) -> String {
    let (start, end) = (format!("<{entry}>"), format!("</{entry}>"));
    let is_valid = |text: &str| {
        let name = text
            .split_once(&format!("<{field}>"))
            .and_then(|(_, rest)| rest.split('<').next())
            .unwrap_or_default();
        Path::parse(name).is_ok() && !name.split("&#").skip(1).any(refers_to_control)
    };
    let kept = page.split_inclusive(&end).map(|piece| match piece.split_once(&start) {
        Some((before, text)) if !is_valid(text) => before,
        _ => piece,
    });
    kept.collect()
}

/// `text` follows the `&#` of a character reference.
fn refers_to_control(text: &str) -> bool {
    let number = text.split(';').next().unwrap_or_default();
    let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u8::from_str_radix(hex, 16));
    code.is_ok_and(|code| code.is_ascii_control())
}
