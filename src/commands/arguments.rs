//! Prepares the arguments for clap: flags with one dash, flags before their command, and misspelt commands.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use crate::commands::node_args::variable;
use crate::failure::Failure;

/// Flags of client commands that may also come before the command. Each takes a value.
const CLIENT_FLAGS: [&str; 8] = [
    "--endpoints",
    "--token",
    "--token-file",
    "--user",
    "--password-file",
    "--tls-ca",
    "--output",
    "--timeout",
];
/// A word is a misspelt command if it has at most one typo for this many letters of the command.
const LETTERS_PER_TYPO: usize = 4;

/// Rewrites `-name` and `-name=value` with two dashes. Short flags, also combined ones, negative numbers and everything after `--` stay.
pub fn with_two_dashes(root: &clap::Command, args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let flags = root.get_subcommands().flat_map(clap::Command::get_arguments);
    let short_flags: Vec<_> = flags.filter_map(clap::Arg::get_short).collect();
    let mut flags_ended = false;
    let mut rewritten = Vec::new();
    for arg in args {
        let bytes = arg.as_bytes();
        flags_ended |= bytes == b"--";
        let one_dash = matches!(bytes, [b'-', first, _, ..] if first.is_ascii_alphabetic());
        if one_dash
            && !flags_ended
            && !bytes[1..].iter().all(|letter| short_flags.contains(&char::from(*letter)))
        {
            rewritten.push(OsString::from_vec([b"-", bytes].concat()));
        } else {
            rewritten.push(arg);
        }
    }
    rewritten
}

/// Turns `--endpoints A token list` into `token list --endpoints A`, and returns `vaultdb token list`.
pub fn move_command_first(root: &clap::Command, args: &mut [OsString]) -> String {
    let flags = leading_client_flags(args);
    let mut command = root;
    let mut names = vec![root.get_name()];
    let mut words = args[flags..].iter();
    while let Some(inner) = words.next().and_then(|word| command.find_subcommand(word)) {
        names.push(inner.get_name());
        command = inner;
    }
    args[..flags + names.len() - 1].rotate_left(flags);
    names.join(" ")
}

/// Turns `--prefix=X` into `--prefix X` for the commands whose `--prefix` is a switch, such as `del`. The command must come first.
pub fn split_prefix_switch(root: &clap::Command, args: &mut Vec<OsString>) {
    let Some(command) = args.first().and_then(|word| root.find_subcommand(word)) else { return };
    let is_switch = |flag: &clap::Arg| flag.get_long() == Some("prefix") && !flag.get_action().takes_values();
    if !command.get_arguments().any(is_switch) {
        return;
    }
    let mut flags = args.iter().take_while(|arg| *arg != "--").enumerate();
    let given = flags.find_map(|(at, arg)| Some((at, arg.as_bytes().strip_prefix(b"--prefix=")?.to_vec())));
    let Some((at, prefix)) = given else { return };
    // In `mv a/ --prefix=b/`, either could be meant as the source.
    let before = command.clone().ignore_errors(true).try_get_matches_from(&args[..at]);
    let follows_key = before
        .is_ok_and(|before| command.get_positionals().any(|key| before.contains_id(key.get_id().as_str())));
    // On its own, a value with a leading dash would become a flag.
    if !follows_key && !prefix.starts_with(b"-") {
        args.splice(at..=at, ["--prefix".into(), OsString::from_vec(prefix)]);
    }
}

/// How many arguments at the start are client flags and their values.
fn leading_client_flags(args: &[OsString]) -> usize {
    let mut count = 0;
    while let Some(arg) = args.get(count).filter(|arg| is_one_of(arg, &CLIENT_FLAGS)) {
        count += if arg.as_bytes().contains(&b'=') { 1 } else { 2 };
    }
    count.min(args.len())
}

fn is_one_of(arg: &OsString, flags: &[&str]) -> bool {
    arg.to_string_lossy().split('=').next().is_some_and(|name| flags.contains(&name))
}

/// Refuses a missing command, and a word that was probably meant as one but would become the data directory of a new node.
pub fn refuse_unknown_command(
    root: &clap::Command,
    args: &[OsString],
    env: &[(OsString, OsString)],
) -> Result<(), Failure> {
    let has_node_variable = has_node_variable(env);
    if args.is_empty() && !has_node_variable {
        return Err(Failure::usage(
            "give a command such as `vaultdb dev`, or -id NAME <data-dir> (see vaultdb --help)",
        ));
    }
    let word = args.get(leading_client_flags(args)).and_then(|word| word.to_str()).unwrap_or_default();
    let is_word = !word.is_empty() && word.chars().all(char::is_alphabetic);
    if !is_word || word == "help" || root.find_subcommand(word).is_some() || Path::new(word).is_dir() {
        return Ok(());
    }
    let has_node_flag = args.iter().any(|arg| is_one_of(arg, &["--id", "--config"]));
    let advice = match similar_command(root, word) {
        _ if has_node_flag => return Ok(()),
        Some(name) => format!("did you mean \"{name}\"?"),
        None if has_node_variable => return Ok(()),
        None => "see vaultdb --help.".to_owned(),
    };
    Err(Failure::usage(format!(
        "unknown command \"{word}\": {advice} To run a node in this directory: vaultdb -id NAME ./{word}"
    )))
}

fn similar_command<'a>(root: &'a clap::Command, word: &str) -> Option<&'a str> {
    let names = root.get_subcommands().map(clap::Command::get_name).chain(["help"]);
    let (typos, name) = names.map(|name| (strsim::osa_distance(&word.to_lowercase(), name), name)).min()?;
    (typos <= name.len().div_ceil(LETTERS_PER_TYPO)).then_some(name)
}

fn has_node_variable(env: &[(OsString, OsString)]) -> bool {
    variable(env, "VAULTDB_ID").or(variable(env, "VAULTDB_CONFIG")).is_some()
}
