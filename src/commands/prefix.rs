//! How commands take a prefix, and when they doubt it.
//!
//! A prefix is plain text: `shop` also covers `shop-admin/`. Scripts rely on that, so a likely mistake is a warning. Only a terminal
//! gets a question.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use vaultdb_client::{Cluster, Item, RequestError};

use crate::commands::output::{confirm_unless, remark, shell_word, show_key};
use crate::commands::programs::outage::is_outage;
use crate::failure::Failure;

const NAMED_NEIGHBORS_MAX: usize = 3;

#[derive(Debug, Args)]
pub struct PrefixArgs {
    /// Only keys that begin with this
    #[arg(id = "PREFIX")]
    word: Option<OsString>,
    /// The same, as a flag
    // As in `get KEY --prefix`, the flag may also stand alone.
    #[arg(id = "prefix", long = "prefix", value_name = "PREFIX")]
    flag: Option<Option<OsString>>,
}

impl PrefixArgs {
    pub fn given(&self) -> Result<Option<&[u8]>, Failure> {
        match (&self.word, &self.flag) {
            (None, None) => Ok(None),
            (Some(prefix), None | Some(None)) | (None, Some(Some(prefix))) => Ok(Some(prefix.as_bytes())),
            (None, Some(None)) => Err(Failure::usage("flag --prefix: it needs a value; '' means all keys")),
            (Some(_), Some(Some(_))) => Err(Failure::usage("give only one prefix")),
        }
    }

    pub fn or_all(&self) -> Result<&[u8], Failure> {
        Ok(self.given()?.unwrap_or_default())
    }

    pub fn required(&self) -> Result<&[u8], Failure> {
        self.given()?.ok_or_else(|| Failure::usage("give a prefix, as in --prefix app/; '' means all keys"))
    }
}

/// Returns a warning if a prefix covers more than the folder of its name. `items` are its keys, or its folders.
pub fn neighbors_warning(prefix: &[u8], items: &[Item]) -> Option<String> {
    if !lacks_separator(prefix) {
        return None;
    }
    let folder = [prefix, b"/"].concat();
    let mut names: BTreeSet<_> = items.iter().map(|item| first_level(prefix, &item.key)).collect();
    // Where there are no folders, as with `user1` and `user2`, a plain prefix is what was meant.
    let has_folders = names.iter().any(|name| name.ends_with(b"/"));
    names.retain(|name| *name != prefix && *name != folder);
    let mut shown: Vec<_> = names.iter().take(NAMED_NEIGHBORS_MAX).map(|name| show_key(name)).collect();
    shown.extend((names.len() > NAMED_NEIGHBORS_MAX).then(|| "and more".to_owned()));
    (has_folders && !names.is_empty()).then(|| {
        format!(
            "the prefix {} also covers {}: for the folder alone, give {}",
            show_key(prefix),
            shown.join(", "),
            shell_word(&folder)
        )
    })
}

/// Like [`neighbors_warning`], for the first folders in the cluster. A caller who may only write gets no warning.
pub async fn find_neighbors(cluster: &Cluster, prefix: &[u8]) -> Result<Option<String>, RequestError> {
    if !lacks_separator(prefix) {
        return Ok(None);
    }
    match cluster.list_folder(prefix, "/").await {
        Ok(mut listing) => Ok(neighbors_warning(prefix, &listing.next_page().await?.unwrap_or_default())),
        // The command itself reports a refusal that is also one of its own request.
        Err(error) if error.code().is_some() && !is_outage(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Prints the warnings. If there are any, a terminal is asked, unless `--yes` was given.
pub fn warn_and_ask(warnings: impl IntoIterator<Item = String>, yes: bool) -> Result<(), Failure> {
    let count = warnings.into_iter().inspect(|warning| remark(warning)).count();
    confirm_unless(yes || count == 0, "go on")
}

/// Prints a hint if a prefix that has matched nothing looks like a pattern.
pub fn explain_no_match(prefix: &[u8]) {
    if prefix.contains(&b'*') {
        remark(
            "* is no wildcard: a prefix is plain text, and covers all keys that begin with it, as in app/",
        );
    }
}

/// Prints a hint if a key that does not exist looks like a folder or a pattern.
pub fn explain_missing_key(command: &str, key: &[u8]) {
    // Only a final `*` means the same as a prefix. The hint for `app/*/tmp` would delete far more than was meant.
    let prefix = key.strip_suffix(b"*").or(key.ends_with(b"/").then_some(key));
    if let Some(prefix) = prefix.filter(|prefix| !prefix.is_empty()) {
        let prefix = shell_word(prefix);
        remark(&format!("for all keys that begin with {prefix}, run: vaultdb {command} --prefix {prefix}"));
    }
}

fn lacks_separator(prefix: &[u8]) -> bool {
    prefix.last().is_some_and(|last| !last.is_ascii_punctuation())
}

/// The key up to its first `/` after the prefix.
fn first_level<'k>(prefix: &[u8], key: &'k [u8]) -> &'k [u8] {
    let slash = key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
    slash.map_or(key, |at| &key[..=prefix.len() + at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_without_a_separator_that_covers_other_folders_is_doubted() {
        let warning = |prefix: &str, keys: &str| {
            let item = |key: &str| Item { key: key.to_owned().into(), value: None, revision: 1, lease: None };
            neighbors_warning(prefix.as_bytes(), &Vec::from_iter(keys.split(' ').map(item)))
        };
        for (prefix, keys) in [
            ("shop", "shop shop/a shop/b/c"),
            ("user", "user1 user2"),
            ("a-", "a-b/c a-d/e"),
            ("", "a/b c/d"),
        ] {
            assert_eq!(warning(prefix, keys), None, "{prefix}");
        }
        let expected = "the prefix shop also covers shop-admin/, shops: for the folder alone, give shop/";
        assert_eq!(warning("shop", "shop-admin/a/b shop-admin/c shop/a shops").as_deref(), Some(expected));
        assert!(warning("a", "a1/x a2/x a3/x a4/x").is_some_and(|text| text.contains("a3/, and more")));
    }
}
