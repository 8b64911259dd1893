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
use vaultdb_kv::limits::WATCH_PREFIXES_MAX;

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

    /// Refuses an empty argument, which may come from an unset variable.
    pub fn check_not_empty(&self) -> Result<(), Failure> {
        match self.given()? {
            Some([]) => Err(Failure::usage("the prefix is empty: for all keys, leave it out")),
            _ => Ok(()),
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

// The prefixes after the first one, for a command that takes several.
#[derive(Debug, Args)]
pub struct FurtherPrefixes {
    /// Further prefixes
    #[arg(id = "further", value_name = "PREFIX")]
    words: Vec<OsString>,
}

impl FurtherPrefixes {
    /// Returns all prefixes. Among several, an empty one is refused, because it may come from an unset variable.
    pub fn after<'a>(&'a self, first: &'a [u8]) -> Result<Vec<&'a [u8]>, Failure> {
        let all = Vec::from_iter([first].into_iter().chain(self.words.iter().map(|word| word.as_bytes())));
        match all.len() {
            2.. if all.iter().any(|prefix| prefix.is_empty()) => {
                Err(Failure::usage("one of the prefixes is empty"))
            }
            ..=WATCH_PREFIXES_MAX => Ok(all),
            _ => Err(Failure::usage(format!("give at most {WATCH_PREFIXES_MAX} prefixes"))),
        }
    }
}

pub fn empty_prefix() -> Failure {
    Failure::usage("the prefix is empty: for all keys, give --all instead")
}

/// Returns a warning if a prefix covers more than the folder of its name. `items` are its keys, or its folders.
pub fn neighbors_warning(prefix: &[u8], items: &[Item]) -> Option<String> {
    missing_separators(prefix).find_map(|separator| neighbors_by(separator, prefix, items))
}

fn neighbors_by(separator: &str, prefix: &[u8], items: &[Item]) -> Option<String> {
    let folder = [prefix, separator.as_bytes()].concat();
    let mut names: BTreeSet<_> = items.iter().map(|item| first_level(separator, prefix, &item.key)).collect();
    // Where there are no folders, as with `user1` and `user2`, a plain prefix is what was meant. `APP_` is meant also beside one folder.
    let folders_min = if prefix.last().is_some_and(u8::is_ascii_punctuation) { 2 } else { 1 };
    let has_folders = names.iter().filter(|name| name.ends_with(separator.as_bytes())).count() >= folders_min;
    let advice = match names.remove(&folder[..]) {
        true => format!("; for the folder alone, give {}", shell_word(&folder)),
        false => String::new(),
    };
    names.remove(prefix);
    let mut shown: Vec<_> = names.iter().take(NAMED_NEIGHBORS_MAX).map(|name| show_key(name)).collect();
    shown.extend((names.len() > NAMED_NEIGHBORS_MAX).then(|| "and more".to_owned()));
    (has_folders && !names.is_empty())
        .then(|| format!("the prefix {} also covers {}{advice}", show_key(prefix), shown.join(", ")))
}

/// Like [`neighbors_warning`], for sorted keys that need not fit into the memory.
pub fn neighbors_among(
    prefix: &[u8],
    items: impl Iterator<Item = Result<Item, Failure>>,
) -> Result<Option<String>, Failure> {
    let separators = Vec::from_iter(missing_separators(prefix));
    if separators.is_empty() {
        return Ok(None);
    }
    let mut names: Vec<Item> = Vec::new();
    for item in items {
        let key = item?.key;
        let levels = separators.iter().map(|separator| first_level(separator, prefix, &key));
        let level = levels.min_by_key(|level| level.len()).expect("there is a separator");
        let is_folder = separators.iter().any(|separator| level.ends_with(separator.as_bytes()));
        let name = item_named(level.to_vec());
        let is_new = names.last() != Some(&name);
        // A folder counts also behind many single keys, because it is what raises the doubt.
        if is_new && (names.len() < EXAMINED_NAMES_MAX || is_folder) {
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
    for separator in missing_separators(prefix) {
        let Some(mut listing) = unless_refused(cluster.list_folder(prefix, separator).await)? else { break };
        let mut names = listing.next_page().await?.unwrap_or_default();
        // The folder itself may come after the first page.
        let folder = [prefix, separator.as_bytes()].concat();
        if has_keys(cluster, &folder).await? {
            names.push(item_named(folder));
        }
        if let Some(warning) = neighbors_by(separator, prefix, &names) {
            return Ok(Some(warning));
        }
    }
    Ok(None)
}

/// Like [`doubt_read_prefix`], for a command that changes the keys.
pub async fn doubt_changed_prefix(
    states: &[&Cluster],
    prefix: &[u8],
) -> Result<Option<String>, RequestError> {
    Ok(doubt_read_prefix(states, prefix).await?.or_else(|| root_warning(prefix)))
}

/// Returns a warning if a prefix is probably not the one that was meant. `states` are the states of the keys that the command touches.
pub async fn doubt_read_prefix(states: &[&Cluster], prefix: &[u8]) -> Result<Option<String>, RequestError> {
    let mut is_pattern = prefix.contains(&b'*');
    for state in states {
        if let Some(warning) = find_neighbors(state, prefix).await? {
            return Ok(Some(warning));
        }
        is_pattern = is_pattern && !has_keys(state, prefix).await?;
    }
    Ok(pattern_warning(prefix).filter(|_| is_pattern))
}

/// Returns a warning if a prefix that has matched nothing looks like a pattern.
pub fn pattern_warning(prefix: &[u8]) -> Option<String> {
    prefix.contains(&b'*').then(|| NO_WILDCARD.to_owned())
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
pub fn unless_refused<T>(result: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match result {
        Err(error) if error.code().is_some() && !is_outage(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// If there are any warnings, the command needs a yes on a terminal, unless it `may_go_on`.
pub fn warn_and_ask(warnings: impl IntoIterator<Item = String>, may_go_on: bool) -> Result<(), Failure> {
    let warnings = Vec::from_iter(warnings);
    if !warnings.is_empty() && !may_go_on && !can_ask() {
        let causes = warnings.join("; ");
        return Err(Failure::Other(format!("{causes}\nnothing was done: to go on anyway, add --yes")));
    }
    warnings.iter().for_each(|warning| remark(warning));
    confirm_unless(may_go_on || warnings.is_empty(), "go on")
}

/// Prints a hint if a prefix that has matched nothing looks like a pattern.
pub fn explain_no_match(prefix: &[u8]) {
    pattern_warning(prefix).inspect(|warning| remark(warning));
}

/// Returns the prefix that was probably meant if a key looks like a folder or a pattern.
pub fn meant_prefix(key: &[u8]) -> Option<&[u8]> {
    // Only a final `*` means the same as a prefix. The hint for `app/*/tmp` would delete far more than was meant.
    let prefix = key.strip_suffix(b"*").or(key.ends_with(b"/").then_some(key));
    prefix.filter(|prefix| !prefix.is_empty())
}

/// Says what to change in the given command. A new command line would lack the flags and variables that choose the cluster.
pub fn prefix_hint(prefix: &[u8]) -> String {
    let prefix = shell_word(prefix);
    format!("for all keys that begin with {prefix}, repeat the command with --prefix {prefix} in place of the key")
}

fn item_named(key: Vec<u8>) -> Item {
    Item { key: key.into(), value: None, revision: 0, lease: None }
}

/// Returns the separators that could follow a prefix that ends within a name. `tenant-` does, because `tenant-$ID` may lack its variable.
fn missing_separators(prefix: &[u8]) -> impl Iterator<Item = &'static str> + use<> {
    let ends_in_name = prefix.last().is_some_and(|last| !last.is_ascii_punctuation() || b"-_".contains(last));
    let uses_colons = prefix.contains(&b':');
    ["/"].into_iter().chain(uses_colons.then_some(":")).filter(move |_| ends_in_name)
}

/// The key up to its first separator after the prefix.
fn first_level<'k>(separator: &str, prefix: &[u8], key: &'k [u8]) -> &'k [u8] {
    let end = key.iter().skip(prefix.len()).position(|byte| separator.as_bytes() == [*byte]);
    end.map_or(key, |at| &key[..=prefix.len() + at])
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
            ("A_", "A_B A_C/d"),
            ("a:", "a:b/c a:d/e"),
            ("a:1", "a:1:b a:1:c"),
            ("", "a/b c/d"),
        ] {
            assert_eq!(warning(prefix, keys), None, "{prefix}");
        }
        let expected = "the prefix shop also covers shop-admin/, shops; for the folder alone, give shop/";
        assert_eq!(warning("shop", "shop-admin/a/b shop-admin/c shop/a shops").as_deref(), Some(expected));
        assert!(warning("a-", "a-1/x a-2/x").is_some_and(|text| text.ends_with("a-1/, a-2/")));
        assert!(warning("a:1", "a:1:x a:10:x").is_some_and(|text| text.ends_with("give a:1:")));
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
