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
    /// # Errors
    /// One sentence about the first key that cannot become a variable.
    pub fn convert(&self, prefix: &[u8], items: Vec<Item>) -> Result<Variables, String> {
        let mut variables = Variables::new();
        let mut keys_by_name = BTreeMap::new();
        for Item { key, value, .. } in items {
            let value = value.unwrap_or_default();
            let rest = key.strip_prefix(prefix).unwrap_or(&key);
            let mut name = variable_name(rest.strip_prefix(b"/").unwrap_or(rest));
            if self.upcase {
                name.make_ascii_uppercase();
            }
            // Consul keeps an empty key for the folder itself, which is no setting.
            if name.is_empty() && value.is_empty() {
                continue;
            }
            let shown = show_key(&key);
            if let Some(reason) = self.obstacle(&name, &value) {
                return Err(format!("the key {shown} cannot become a variable: {reason}"));
            }
            if let Some(earlier) = keys_by_name.insert(name.clone(), shown.clone()) {
                return Err(format!("the keys {earlier} and {shown} both set {name}: rename or delete one"));
            }
            variables.insert(name, value);
        }
        Ok(variables)
    }

    fn obstacle(&self, name: &str, value: &[u8]) -> Option<String> {
        // Programs read the names of proxies and npm's settings in either case.
        let upper = name.to_ascii_uppercase();
        let guarded_as = if upper.ends_with("_PROXY") || upper.starts_with("NPM_") { &upper } else { name };
        let is_guarded =
            GUARDED.iter().flat_map(|names| names.split(' ')).any(|pattern| matches(pattern, guarded_as));
        if name.is_empty() {
            Some("nothing follows the prefix, so rename it, or give a shorter prefix".into())
        } else if is_guarded && !self.allow.iter().any(|pattern| matches(pattern, name)) {
            Some(format!("{name} can choose which code runs. To permit that, give --allow {name}"))
        } else if value.contains(&0) || name.len() + value.len() > VARIABLE_BYTES_MAX {
            Some("it has a zero byte or more than 128 KiB, so move it out of the prefix".into())
        } else {
            None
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

    /// The names of the variables, or the error.
    fn names(args: &VariableArgs, keys: &[&str], value: &[u8]) -> String {
        let item = |key| Item {
            key: format!("a/{key}").into(),
            value: Some(value.to_vec().into()),
            revision: 1,
            lease: None,
        };
        match args.convert(b"a/", keys.iter().map(item).collect()) {
            Ok(variables) => Vec::from_iter(variables.into_keys()).join(" "),
            Err(error) => error,
        }
    }

    #[test]
    fn no_spelling_of_a_key_sets_a_guarded_variable() {
        let upcase = VariableArgs { upcase: true, allow: Vec::new() };
        for key in ["path", "ld/preload", "LD-AUDIT", "bash.env"] {
            assert!(names(&upcase, &[key], b"").contains("give --allow"), "{key}");
        }
        assert_eq!(names(&VariableArgs::default(), &["PATH=x", "path", "1"], b""), "PATH_x _1 path");
        assert!(names(&VariableArgs::default(), &["https_proxy"], b"").ends_with("--allow https_proxy"));
        let allowed = VariableArgs { upcase: false, allow: vec!["LD_*".into()] };
        assert_eq!(names(&allowed, &["LD_PRELOAD"], b""), "LD_PRELOAD");
        assert!(names(&allowed, &["LD_PRELOAD", "PATH"], b"").ends_with("--allow PATH"));
    }

    #[test]
    fn what_no_environment_can_hold_is_refused() {
        let args = VariableArgs::default();
        assert!(names(&args, &["x.y", "x/y"], b"").starts_with("the keys a/x.y and a/x/y both set x_y"));
        assert!(names(&args, &["", "x"], b"1").contains("nothing follows the prefix"));
        assert!(names(&args, &["x"], b"\0").contains("zero byte"));
        let largest = vec![b'v'; VARIABLE_BYTES_MAX - 1];
        assert_eq!(names(&args, &["x"], &largest), "x");
        assert!(names(&args, &["xy"], &largest).contains("128 KiB"));
    }

    #[test]
    fn the_empty_key_of_the_folder_itself_is_no_setting() {
        assert_eq!(names(&VariableArgs::default(), &["", "x"], b""), "x");
    }
}
