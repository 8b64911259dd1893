//! How commands take a prefix, and when they doubt it.
//!
//! A prefix is plain text: `shop` also covers `shop-admin/`.
//!
//! Invariant: a command acts on a likely mistake only after `--yes`, or after a yes on a terminal.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use vaultdb_client::{Cluster, Item, RequestError};

use crate::commands::output::{can_ask, confirm_unless, remark, shell_word, show_key};
use crate::commands::programs::outage::is_outage;
use crate::failure::Failure;

const NAMED_NEIGHBORS_MAX: usize = 3;
/// The search for neighbors in a backup reads this many names, as one page of a listing does.
const EXAMINED_NAMES_MAX: usize = 1_000;
const NO_WILDCARD: &str =
    "* is no wildcard: a prefix is plain text, and covers all keys that begin with it, as in app/";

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
            (None, Some(None)) => Err(Failure::usage("flag --prefix: it needs a value")),
            (Some(_), Some(Some(_))) => Err(Failure::usage("give only one prefix")),
        }
    }

    pub fn or_all(&self) -> Result<&[u8], Failure> {
        Ok(self.given()?.unwrap_or_default())
    }

    pub fn required(&self) -> Result<&[u8], Failure> {
        self.given()?.ok_or_else(|| Failure::usage("give a prefix, as in --prefix app/"))
    }
}

// The prefix of a command that changes something.
#[derive(Debug, Args)]
pub struct PrefixOrAll {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// All keys, in place of a prefix
    #[arg(long, conflicts_with_all = ["PREFIX", "prefix"])]
    all: bool,
}

impl PrefixOrAll {
    /// The prefix is empty only with `--all`, because an empty argument may come from an unset variable.
    pub fn get(&self) -> Result<&[u8], Failure> {
        match self.prefix.given()? {
            None if self.all => Ok(&[]),
            None => Err(Failure::usage("give a prefix, as in --prefix app/, or --all for all keys")),
            Some([]) => Err(empty_prefix()),
            Some(prefix) => Ok(prefix),
        }
    }
}

pub fn empty_prefix() -> Failure {
    Failure::usage("the prefix is empty: for all keys, give --all instead")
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

/// Like [`neighbors_warning`], for sorted keys that need not fit into the memory.
pub fn neighbors_among(
    prefix: &[u8],
    items: impl Iterator<Item = Result<Item, Failure>>,
) -> Result<Option<String>, Failure> {
    if !lacks_separator(prefix) {
        return Ok(None);
    }
    let mut names: Vec<Item> = Vec::new();
    for item in items {
        let name = item_named(first_level(prefix, &item?.key).to_vec());
        let is_new = names.last() != Some(&name);
        // A folder counts also behind many single keys, because it is what raises the doubt.
        if is_new && (names.len() < EXAMINED_NAMES_MAX || name.key.ends_with(b"/")) {
            names.push(name);
        }
        if names.len() > EXAMINED_NAMES_MAX {
            break;
        }
    }
    Ok(neighbors_warning(prefix, &names))
}

/// Like [`neighbors_warning`], for the first folders in the cluster. A caller who may only write gets no warning.
pub async fn find_neighbors(cluster: &Cluster, prefix: &[u8]) -> Result<Option<String>, RequestError> {
    if !lacks_separator(prefix) {
        return Ok(None);
    }
    let Some(mut listing) = unless_refused(cluster.list_folder(prefix, "/").await)? else { return Ok(None) };
    let mut names = listing.next_page().await?.unwrap_or_default();
    // The folder itself may come after the first page.
    let folder = [prefix, b"/"].concat();
    if has_keys(cluster, &folder).await? {
        names.push(item_named(folder));
    }
    Ok(neighbors_warning(prefix, &names))
}

/// Returns a warning if a prefix is probably not the one that was meant. `states` are the states of the keys that the command touches.
pub async fn find_doubt(states: &[&Cluster], prefix: &[u8]) -> Result<Option<String>, RequestError> {
    let mut is_pattern = prefix.contains(&b'*');
    for state in states {
        if let Some(warning) = find_neighbors(state, prefix).await? {
            return Ok(Some(warning));
        }
        is_pattern = is_pattern && !has_keys(state, prefix).await?;
    }
    Ok(is_pattern.then(|| NO_WILDCARD.to_owned()).or_else(|| root_warning(prefix)))
}

/// Returns a warning for what is left of `"$FOLDER/"` if the variable is unset. In many clusters, all keys begin with it.
pub fn root_warning(prefix: &[u8]) -> Option<String> {
    (prefix == b"/").then(|| "the prefix is only a /, as if the name of a folder were missing".to_owned())
}

/// A caller who may only write sees no keys.
pub async fn has_keys(cluster: &Cluster, prefix: &[u8]) -> Result<bool, RequestError> {
    Ok(unless_refused(cluster.first_key(prefix).await)?.flatten().is_some())
}

/// The command itself reports a refusal that is also one of its own request.
fn unless_refused<T>(result: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match result {
        Err(error) if error.code().is_some() && !is_outage(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Prints the warnings. If there are any, the command needs `--yes`, or a yes on a terminal.
pub fn warn_and_ask(warnings: impl IntoIterator<Item = String>, yes: bool) -> Result<(), Failure> {
    let count = warnings.into_iter().inspect(|warning| remark(warning)).count();
    match yes || count == 0 {
        true => Ok(()),
        false if can_ask() => confirm_unless(false, "go on"),
        false => Err(Failure::Other(
            "nothing was done, because this looks like a mistake: to go on anyway, add --yes".into(),
        )),
    }
}

/// Prints a hint if a prefix that has matched nothing looks like a pattern.
pub fn explain_no_match(prefix: &[u8]) {
    if prefix.contains(&b'*') {
        remark(NO_WILDCARD);
    }
}

/// Returns the prefix that was probably meant if a key looks like a folder or a pattern.
pub fn meant_prefix(key: &[u8]) -> Option<&[u8]> {
    // Only a final `*` means the same as a prefix. The hint for `app/*/tmp` would delete far more than was meant.
    let prefix = key.strip_suffix(b"*").or(key.ends_with(b"/").then_some(key));
    prefix.filter(|prefix| !prefix.is_empty())
}

pub fn prefix_hint(command: &str, prefix: &[u8]) -> String {
    let prefix = shell_word(prefix);
    format!("for all keys that begin with {prefix}, run: vaultdb {command} --prefix {prefix}")
}

fn item_named(key: Vec<u8>) -> Item {
    Item { key: key.into(), value: None, revision: 0, lease: None }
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

    #[test]
    fn a_neighbor_is_found_behind_any_number_of_keys() {
        let many = |start: &'static str| {
            (0..3 * EXAMINED_NAMES_MAX).map(move |number| format!("{start}{number:04}"))
        };
        for (start, last) in [("shop/", "shops/a"), ("shop-", "shop/a")] {
            let items = many(start).chain([last.to_owned()]).map(|key| Ok(item_named(key.into())));
            assert!(neighbors_among(b"shop", items).expect("no error").is_some(), "{start}");
        }
    }
}
