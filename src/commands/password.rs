//! Reads passwords from a file, from standard input or at a prompt.
//!
//! Invariant: a password is never an argument, which other users of the machine could read, and is never printed.

use std::io::{self, IsTerminal};
use std::path::Path;

use console::Term;

use crate::commands::output::show_key;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, read_text};

/// For signing in. Standard input is read only on request, because the command may need it for its data.
pub fn current_password(user: &str, file: Option<&Path>) -> Result<String, Failure> {
    match file.filter(|file| !is_keyboard(file)) {
        Some(file) => read("--password-file", file),
        None => ask("--password-file", &format!("Password of {}", show_key(user.as_bytes()))),
    }
}

/// Without a file, from standard input. One that is typed must be typed twice.
pub fn new_password(user: &str, file: Option<&Path>) -> Result<String, Failure> {
    const FLAG: &str = "--new-password-file";
    let file = file.unwrap_or(Path::new("-"));
    if !is_keyboard(file) {
        return read(FLAG, file);
    }
    let password = ask(FLAG, &format!("New password of {}", show_key(user.as_bytes())))?;
    match ask(FLAG, "Type it again")? == password {
        true => Ok(password),
        false => Err(Failure::Other("the passwords differ: nothing was changed".into())),
    }
}

fn is_keyboard(file: &Path) -> bool {
    is_standard_stream(file) && io::stdin().is_terminal()
}

/// Only the line end is removed: spaces may belong to a password.
fn read(flag: &str, file: &Path) -> Result<String, Failure> {
    let place = match is_standard_stream(file) {
        true => "standard input".to_owned(),
        false => format!("flag {flag}: {}", file.display()),
    };
    let text = read_text(file).map_err(|error| Failure::usage(format!("{place}: {error}")))?;
    match text.trim_end_matches(['\r', '\n']) {
        line if !line.is_empty() && !line.contains(['\r', '\n']) => Ok(line.to_owned()),
        _ => Err(Failure::usage(format!("{place}: it must have one line, with the password"))),
    }
}

fn ask(flag: &str, prompt: &str) -> Result<String, Failure> {
    let terminal = Term::stderr();
    let typed = match terminal.is_term() {
        true => terminal.write_str(&format!("{prompt}: ")).and_then(|()| terminal.read_secure_line()),
        false => Err(io::Error::other("there is no terminal")),
    };
    typed.map_err(|error| {
        Failure::usage(format!(
            "cannot ask for the password: {error}. Give {flag} FILE, or - for standard input"
        ))
    })
}
