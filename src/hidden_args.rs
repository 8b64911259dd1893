//! Keeps tokens out of the process list, which every user of the machine can read.
//!
//! Invariant: no program that this process starts inherits the value of `--token`.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use vaultdb_kv::{text, JoinToken};

/// A node keeps this variable, because it needs its join token whenever it starts itself again.
const JOIN_TOKEN_VARIABLE: &str = "VAULTDB_JOIN_TOKEN";
/// Carries the value of `--token` over the new start. It is not `VAULTDB_TOKEN`, which belongs to the user's environment.
const TOKEN_VARIABLE: &str = "VAULT_HIDDEN_TOKEN";
/// Flags whose value is a token, and the variables that replace them.
const SECRET_FLAGS: [(&str, &str); 2] = [("join-token", JOIN_TOKEN_VARIABLE), ("token", TOKEN_VARIABLE)];
/// Keeps the place of `--token` among the arguments.
const HIDDEN_TOKEN: &str = "--token=(hidden)";

/// Returns the arguments as the user gave them.
pub fn given_args() -> Vec<OsString> {
    with_token(env::args_os().collect(), env::var_os(TOKEN_VARIABLE))
}

/// Keeps a child from inheriting the value of `--token`.
pub fn withhold_token(child: &mut Command) {
    child.env_remove(TOKEN_VARIABLE);
}

fn with_token(mut args: Vec<OsString>, token: Option<OsString>) -> Vec<OsString> {
    if let Some((flag, token)) = args.iter_mut().find(|arg| *arg == HIDDEN_TOKEN).zip(token) {
        *flag = OsString::from("--token=");
        flag.push(token);
    }
    args
}

/// If the arguments contain a token, starts the program again in the same process, with the token in a variable.
pub fn hide_tokens() {
    let (args, variables) = without_tokens(env::args_os());
    // A malformed token ends the command at once, and the error must name the flag.
    if !variables.iter().all(|(variable, value)| is_well_formed(variable, &value.to_string_lossy())) {
        return;
    }
    if let (false, Ok(program), [name, args @ ..]) = (variables.is_empty(), env::current_exe(), &args[..]) {
        // Returns only if that fails. Then the program goes on as it was started.
        let _ = Command::new(program).arg0(name).args(args).envs(variables).exec();
    }
}

fn is_well_formed(variable: &str, value: &str) -> bool {
    match variable {
        JOIN_TOKEN_VARIABLE => text::trim(value).parse::<JoinToken>().is_ok(),
        _ => text::token(value).is_ok(),
    }
}

/// The other arguments, and the variables for the tokens.
fn without_tokens(
    args: impl IntoIterator<Item = OsString>,
) -> (Vec<OsString>, Vec<(&'static str, OsString)>) {
    let (mut kept, mut variables) = (Vec::new(), Vec::new());
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            kept.push(arg);
            kept.extend(args);
            break;
        }
        let text = arg.to_string_lossy();
        let (flag, value) = text.split_once('=').map_or((&*text, None), |(flag, value)| (flag, Some(value)));
        let secret = SECRET_FLAGS.iter().find(|(name, _)| {
            flag.strip_prefix('-').is_some_and(|rest| rest.strip_prefix('-').unwrap_or(rest) == *name)
        });
        match secret.filter(|_| arg != HIDDEN_TOKEN) {
            Some((_, variable)) => {
                kept.extend((*variable == TOKEN_VARIABLE).then(|| HIDDEN_TOKEN.into()));
                let value = value.map(OsString::from).or_else(|| args.next());
                variables.extend(value.map(|value| (*variable, value)));
            }
            None => kept.push(arg),
        }
    }
    (kept, variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_become_variables() {
        let split = |line: &str| without_tokens(line.split(' ').map(OsString::from));
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for flag in ["-join-token X", "--join-token X", "-join-token=X", "--join-token=X"] {
            let found = split(&format!("vaultdb -id n {flag} /data"));
            assert_eq!(
                found,
                (words("vaultdb -id n /data"), vec![("VAULTDB_JOIN_TOKEN", "X".into())]),
                "{flag}"
            );
        }
        let found = split("vaultdb token list --token T");
        assert_eq!(found, (words("vaultdb token list --token=(hidden)"), vec![(TOKEN_VARIABLE, "T".into())]));
        assert_eq!(without_tokens(found.0.clone()), (found.0.clone(), vec![]));
        assert_eq!(with_token(found.0, Some("T".into())), words("vaultdb token list --token=T"));
        for line in ["vaultdb token create --join --join-token-file=F", "vaultdb put -- --token T"] {
            assert_eq!(split(line), (words(line), vec![]));
        }
    }
}
