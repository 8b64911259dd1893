//! Tells a misspelt setting from a variable that only shares the prefix, such as a build's `VAULTDB_VERSION`.

use crate::schema::SETTINGS;

/// Words that people add, leave out or move: `MAX_CONNECTIONS`, `REQUEST_TIMEOUT`, `CLUSTER_SECRET`, `LOG_LEVEL`.
const LOOSE_WORDS: [&str; 7] = ["bytes", "file", "level", "max", "min", "ms", "node"];
/// One typo for this many letters, so that `IP` and `UID` are not taken for `ID`.
const LETTERS_PER_TYPO: usize = 4;
const TYPOS_MAX: usize = 2;

/// The key that was probably meant by `name`, which has no prefix. `config` counts as one.
pub(crate) fn similar_key(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let is_near = |key: &&str| {
        [(name.clone(), (*key).to_owned()), (essence(&name), essence(key))].iter().any(|(name, key)| {
            strsim::osa_distance(name, key) <= (key.len() / LETTERS_PER_TYPO).min(TYPOS_MAX)
        })
    };
    let keys = SETTINGS.iter().map(|setting| setting.key).chain(["config"]);
    keys.filter(is_near).min_by_key(|key| strsim::osa_distance(&name, key))
}

/// The telling words, in the singular and in alphabetical order.
fn essence(name: &str) -> String {
    let words = name.split(['_', '-']).filter(|word| !LOOSE_WORDS.contains(word));
    let mut words: Vec<_> = words.map(|word| word.strip_suffix('s').unwrap_or(word)).collect();
    words.sort_unstable();
    words.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_misses_name_their_setting() {
        for (name, key) in [
            ("haddr", "haddr"),
            ("HADR", "haddr"),
            ("DATADIR", "data_dir"),
            ("DATA-DIR", "data_dir"),
            ("INSECRUE", "insecure"),
            ("NODE_ID", "id"),
            ("LOG_LEVEL", "log"),
            ("MAX_CONNECTIONS", "connections_max"),
            ("CLUSTER_SECRET", "cluster_secret_file"),
            ("TLS_CERT_FILE", "tls_cert"),
            ("DEAD_MEMBER_TIMEOUT", "dead_member_timeout_ms"),
            ("ELECTION_TIMEOUT_MAX", "election_timeout_ms_max"),
            ("CONFIG_FILE", "config"),
        ] {
            assert_eq!(similar_key(name), Some(key), "{name}");
        }
    }

    #[test]
    fn other_variables_are_near_no_setting() {
        let names = "VERSION HOME IMAGE TAG URL HOST USER UID GID PID IP BINARY OPTS NODE FILE HEADLESS_SERVICE_HOST PEERS_PORT";
        for name in names.split(' ').chain([""]) {
            assert_eq!(similar_key(name), None, "{name}");
        }
    }
}
