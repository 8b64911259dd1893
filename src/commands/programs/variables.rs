//! Makes the environment of a program from keys.
//!
//! Invariant: whoever may write the keys cannot use a well-known variable to choose which code runs, unless the user allows that.

use std::collections::BTreeMap;

use clap::Args;
use vaultdb_client::Item;
use vaultdb_kv::Value;

use crate::commands::output::show_key;

/// Linux allows this much for a name and its value.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - "=\0".len();

/// Variables that choose programs, libraries, start-up files, proxies or authorities. A `*` stands for any text.
const GUARDED: [&str; 4] = [
    "PATH LD_* DYLD_* GCONV_PATH GLIBC_TUNABLES LOCPATH NLSPATH MALLOC_* HOME TMPDIR XDG_*",
    "SHELL SHELLOPTS BASH* ENV IFS CDPATH PS0 PS1 PS2 PS4 PROMPT_COMMAND ZDOTDIR EDITOR VISUAL PAGER BROWSER LESSOPEN \
     GIT_CONFIG* GIT_SSH* GIT_DIR GIT_EXEC_PATH GIT_EXTERNAL_DIFF GIT_PAGER GIT_EDITOR GIT_PROXY_COMMAND *_ASKPASS",
    "PYTHON* PERL* RUBYLIB RUBYOPT GEM_* NODE_OPTIONS NODE_PATH NPM_CONFIG_* CLASSPATH JAVA_* *_JAVA_OPTIONS PHPRC \
     PHP_INI_SCAN_DIR LUA_* DOTNET_STARTUP_HOOKS CORECLR_*",
    "HTTP_PROXY HTTPS_PROXY ALL_PROXY HOSTALIASES OPENSSL_* SSL_CERT_* SSLKEYLOGFILE *_CA_BUNDLE NODE_EXTRA_CA_CERTS \
     NODE_TLS_REJECT_UNAUTHORIZED VAULTDB_*",
];

pub type Variables = BTreeMap<String, Value>;

#[derive(Debug, Default, Args)]
pub struct VariableArgs {
    /// Write the names in capitals, so that db/host becomes DB_HOST
    #[arg(long)]
    upcase: bool,
    /// Let keys set these environment variables, such as PATH or 'LD_*', although they choose which code runs
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    allow: Vec<String>,
}

impl VariableArgs {
    /// Also returns a sentence for each key that is left out.
    pub fn convert(&self, prefix: &[u8], items: Vec<Item>) -> (Variables, Vec<String>) {
        let (mut variables, mut left_out) = (Variables::new(), Vec::new());
        for Item { key, value, .. } in items {
            let value = value.unwrap_or_default();
            let rest = key.strip_prefix(prefix).unwrap_or(&key);
            let mut name = variable_name(rest.strip_prefix(b"/").unwrap_or(rest));
            if self.upcase {
                name.make_ascii_uppercase();
            }
            match self.obstacle(&name, &value, &variables) {
                Some(reason) => left_out.push(format!("the key {} is left out: {reason}", show_key(&key))),
                None => drop(variables.insert(name, value)),
            }
        }
        (variables, left_out)
    }

    fn obstacle(&self, name: &str, value: &[u8], earlier: &Variables) -> Option<String> {
        // Programs read the names of proxies and npm's settings in either case.
        let upper = name.to_ascii_uppercase();
        let guarded_as = if upper.ends_with("_PROXY") || upper.starts_with("NPM_") { &upper } else { name };
        let is_guarded =
            GUARDED.iter().flat_map(|names| names.split(' ')).any(|pattern| matches(pattern, guarded_as));
        if name.is_empty() {
            Some("nothing follows the prefix".into())
        } else if is_guarded && !self.allow.iter().any(|pattern| matches(pattern, name)) {
            Some(format!("to let it set {name}, give --allow {name}"))
        } else if value.contains(&0) || name.len() + value.len() > VARIABLE_BYTES_MAX {
            Some("an environment variable cannot hold a zero byte, or more than 128 KiB".into())
        } else {
            earlier.contains_key(name).then(|| format!("an earlier key has set {name}"))
        }
    }
}

/// Returns a name that a shell takes, with `_` for each other byte and before a leading digit.
pub fn variable_name(key: &[u8]) -> String {
    let lead = key.first().is_some_and(u8::is_ascii_digit).then_some('_');
    let rest = key.iter().map(|byte| if byte.is_ascii_alphanumeric() { char::from(*byte) } else { '_' });
    lead.into_iter().chain(rest).collect()
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern
        .split_once('*')
        .map_or(pattern == name, |(start, end)| name.starts_with(start) && name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(args: &VariableArgs, keys: &[&str], value: &[u8]) -> (Vec<String>, usize) {
        let item = |key| Item {
            key: format!("a/{key}").into(),
            value: Some(value.to_vec().into()),
            revision: 1,
            lease: None,
        };
        let (variables, left_out) = args.convert(b"a/", keys.iter().map(item).collect());
        (variables.into_keys().collect(), left_out.len())
    }

    #[test]
    fn no_spelling_of_a_key_sets_a_guarded_variable() {
        let upcase = VariableArgs { upcase: true, allow: Vec::new() };
        assert_eq!(names(&upcase, &["path", "ld/preload", "LD-AUDIT", "bash.env"], b""), (vec![], 4));
        let (kept, left_out) = names(&VariableArgs::default(), &["PATH=x", "path", "https_proxy", "1"], b"");
        assert_eq!((kept.join(" "), left_out), ("PATH_x _1 path".into(), 1));
        let allowed = VariableArgs { upcase: false, allow: vec!["LD_*".into()] };
        assert_eq!(names(&allowed, &["LD_PRELOAD", "PATH"], b""), (vec!["LD_PRELOAD".into()], 1));
    }

    #[test]
    fn what_no_environment_can_hold_is_left_out() {
        let args = VariableArgs::default();
        assert_eq!(names(&args, &["", "x.y", "x/y"], b""), (vec!["x_y".into()], 2));
        assert_eq!(names(&args, &["x"], b"\0"), (vec![], 1));
        assert_eq!(names(&args, &["x", "xy"], &vec![b'v'; VARIABLE_BYTES_MAX - 1]), (vec!["x".into()], 1));
    }
}
