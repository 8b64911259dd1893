//! What the paths in a node's settings mean: `~` is the home directory, and the line end of a Windows file is no part of a name.
//!
//! Invariant: a node finds its data where it left them. Releases before 0.4.0 took every path literally.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use vaultdb_config::Config;
use vaultdb_kv::text::trim;

use crate::failure::Failure;
use crate::input_file::{expand_home, is_standard_stream};

/// Rewrites the paths of `config`, and adds a notice for each that keeps its literal meaning.
///
/// # Errors
/// [`Failure::Usage`], which names the setting.
pub fn resolve_paths(config: &mut Config, home: Option<&OsStr>) -> Result<(), Failure> {
    resolve_in(Path::new("."), config, home)
}

fn resolve_in(working_dir: &Path, config: &mut Config, home: Option<&OsStr>) -> Result<(), Failure> {
    let paths = [
        ("data_dir", Some(&mut config.data_dir)),
        ("audit_log", config.audit_log.as_mut()),
        ("backup_to", config.backup_to.as_mut()),
        ("cluster_secret_file", config.cluster_secret_file.as_mut()),
        ("tls_ca", config.tls_ca.as_mut()),
        ("tls_cert", config.tls_cert.as_mut()),
        ("tls_key", config.tls_key.as_mut()),
        ("tls_client_ca", config.tls_client_ca.as_mut()),
        ("jwt_keys", config.jwt_keys.as_mut()),
    ];
    let key_files = config.jwt_other_issuers.iter_mut().map(|issuer| ("jwt_other_issuers", &mut issuer.keys));
    for (key, path) in paths.into_iter().filter_map(|(key, path)| Some((key, path?))).chain(key_files) {
        let trimmed = path.to_str().map(trim).filter(|text| !text.is_empty()).map_or(&**path, Path::new);
        let is_stream = !["data_dir", "backup_to"].contains(&key) && is_standard_stream(trimmed);
        if !is_stream && !trimmed.starts_with("~") && trimmed == *path {
            continue;
        }
        let literal = working_dir.join(&path);
        if is_in_use(&literal) {
            config.notices.push(notice(key, path, &literal));
            *path = literal;
        } else if is_stream && key.starts_with("tls_") {
            return Err(Failure::usage(format!(
                "{key} cannot be standard input, because the node reads it again to find renewed certificates: give a file"
            )));
        } else {
            *path = expand_home(trimmed, home).map_err(|error| Failure::usage(format!("{key}: {error}")))?;
        }
    }
    Ok(())
}

/// A path that cannot be examined counts as in use. The node then fails, and does not start empty in another place.
fn is_in_use(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => path.exists(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn notice(key: &str, given: &Path, literal: &Path) -> String {
    let place: PathBuf = std::path::absolute(literal).unwrap_or_else(|_| literal.to_owned());
    let not_home = if given.starts_with("~") { ", and not the home directory" } else { "" };
    format!(
        "{key} is {given:?}, and {place:?} exists, so the node keeps using that{not_home}: \
         set {key} to this full path, or stop the node and move it"
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use super::*;

    fn resolved(working_dir: &Path, mut config: Config) -> Result<Config, Failure> {
        resolve_in(working_dir, &mut config, Some(OsStr::new("/home/a"))).map(|()| config)
    }

    #[test]
    fn every_path_may_begin_with_a_tilde_and_end_with_a_line_end() {
        let dir = tempfile::tempdir().unwrap();
        let with_paths = |path: &str| Config {
            data_dir: path.into(),
            audit_log: Some(path.into()),
            backup_to: Some(path.into()),
            cluster_secret_file: Some(path.into()),
            tls_ca: Some(path.into()),
            tls_cert: Some(path.into()),
            tls_key: Some(path.into()),
            tls_client_ca: Some(path.into()),
            jwt_keys: Some(path.into()),
            jwt_other_issuers: vec![vaultdb_config::JwtIssuer {
                label: Some("east".into()),
                keys: path.into(),
                names: Vec::new(),
                audience: String::new(),
                user_claim: String::new(),
            }],
            ..Config::default()
        };
        for (given, meant) in
            [("~/x", "/home/a/x"), ("~/x\r", "/home/a/x"), (" x\r\n", "x"), ("./~/x", "./~/x")]
        {
            assert_eq!(resolved(dir.path(), with_paths(given)), Ok(with_paths(meant)), "{given:?}");
        }
        let homeless = resolve_in(dir.path(), &mut with_paths("~/x"), None).unwrap_err().to_string();
        assert!(homeless.starts_with("data_dir: HOME is not set"), "{homeless}");
    }

    #[test]
    fn a_node_keeps_the_data_that_it_has_under_the_literal_name() {
        for given in ["~/data", "data\r"] {
            let dir = tempfile::tempdir().unwrap();
            let config = Config { data_dir: given.into(), ..Config::default() };
            let literal = dir.path().join(given);
            fs::create_dir_all(&literal).unwrap();
            let empty = resolved(dir.path(), config.clone()).unwrap();
            assert!(empty.data_dir != literal && empty.notices.is_empty(), "{empty:?}");

            fs::create_dir(literal.join("wal")).unwrap();
            let kept = resolved(dir.path(), config).unwrap();
            assert_eq!(kept.data_dir, literal);
            assert!(vaultdb_config::warnings(&kept)[0].contains(&format!("{literal:?} exists")), "{kept:?}");
        }
    }

    #[test]
    fn a_dash_is_a_stream_unless_the_file_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let streams = Config {
            audit_log: Some("-".into()),
            cluster_secret_file: Some("-".into()),
            ..Config::default()
        };
        assert_eq!(resolved(dir.path(), streams.clone()), Ok(streams.clone()));
        let refused = resolved(dir.path(), Config { tls_key: Some("-".into()), ..Config::default() });
        assert!(refused.unwrap_err().to_string().starts_with("tls_key cannot be standard input"));

        fs::write(dir.path().join("-"), "").unwrap();
        assert_eq!(resolved(dir.path(), streams).unwrap().audit_log, Some(dir.path().join("-")));
    }
}
