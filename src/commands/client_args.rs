//! How client commands find the nodes of a cluster and sign in.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use vaultdb_client::tls::{trust_authority, trust_authority_as};
use vaultdb_client::{Bearer, Cluster, Credentials, Options};
use vaultdb_kv::member::check_address;
use vaultdb_kv::text;
use vaultdb_kv::units::parse_duration;
use vaultdb_tls::with_renewed_identity;

use crate::commands::node_args::variable;
use crate::commands::output::{shell_word, Output};
use crate::commands::password::current_password;
use crate::commands::programs::outage::RetryPolicy;
use crate::commands::target::Target;
use crate::failure::Failure;
use crate::input_file::{is_standard_stream, locate, read_bytes, read_text};

const ENDPOINTS_DEFAULT: &str = ":11000";

#[derive(Debug, Clone, Args)]
pub struct ClientArgs {
    /// Access token; prefer the environment variable VAULTDB_TOKEN
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// File with the access token; - is standard input [default: VAULTDB_TOKEN_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Use TLS, and trust this certificate authority (CA): ca.pem in a node's data directory [default: VAULTDB_TLS_CA]
    // An id of its own: clap passes global flags up to the flags of a node, which have one of this name.
    #[arg(id = "client_tls_ca", long = "tls-ca", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Sign in with this certificate instead of a token [default: VAULTDB_CLIENT_CERT]
    #[arg(long, value_name = "FILE")]
    client_cert: Option<PathBuf>,
    /// Its private key [default: VAULTDB_CLIENT_KEY]
    #[arg(long, value_name = "FILE")]
    client_key: Option<PathBuf>,
}

impl ClientArgs {
    /// # Errors
    /// One sentence that names the flag or the variable.
    pub fn credentials(self, env: &[(OsString, OsString)]) -> Result<Credentials, String> {
        let identity = self.identity(env)?;
        let renewable_identity = self.renewable_identity(env);
        let token = self.token(env)?;
        let from_variable = || Some(("variable VAULTDB_TLS_CA", path_variable(env, "VAULTDB_TLS_CA")?));
        // As for the node on the same machine: a plain one has no such file.
        let from_node = || {
            let file = locate(&path_variable(env, "VAULTDB_DATA_DIR")?.join("ca.pem")).ok()?;
            file.exists().then_some(("variable VAULTDB_DATA_DIR", file))
        };
        let given = self.tls_ca.map(|file| ("flag --tls-ca", file)).or_else(from_variable).or_else(from_node);
        let trust = |(place, file): (&str, PathBuf)| {
            let failed = |error: String| format!("{place}: {}: {error}", file.display());
            let pem = read_bytes(&file).map_err(|error| failed(error.to_string()))?;
            let tls = trust_authority(&pem).map_err(|error| failed(error.to_string()))?;
            let Some([certificate, key]) = &identity else { return Ok(tls) };
            let tls = trust_authority_as(&pem, certificate, key).map_err(|error| error.to_string())?;
            let Some([certificate, key]) = renewable_identity else { return Ok(tls) };
            let read_again = move || {
                trust_authority_as(&pem, &read_bytes(&certificate).ok()?, &read_bytes(&key).ok()?).ok()
            };
            Ok::<_, String>(with_renewed_identity(tls, read_again))
        };
        let tls = given.map(trust).transpose()?;
        match (tls, token) {
            (None, Some(_)) => {
                Err("a token is only sent over TLS: give --tls-ca with the file <data-dir>/ca.pem of a node"
                    .into())
            }
            (None, None) if identity.is_some() => {
                Err("a client certificate needs TLS: also give --tls-ca".into())
            }
            (tls, token) => {
                let bearer = token.map(|token| Arc::new(move || token.clone()) as Bearer);
                Ok(Credentials { tls, bearer })
            }
        }
    }

    fn token(&self, env: &[(OsString, OsString)]) -> Result<Option<String>, String> {
        if let Some((place, file)) = self.token_file(env) {
            let failed = |reason: String| format!("{place}: {}: {reason}", file.display());
            let content = read_text(&file).map_err(|error| failed(error.to_string()))?;
            return text::token_of_file(&content).map(Some).map_err(|error| failed(error.to_string()));
        }
        let (place, token) = match (&self.token, token_variable(env)) {
            (Some(token), _) => ("flag --token", token.clone()),
            (None, token) => ("variable VAULTDB_TOKEN", token.unwrap_or_default()),
        };
        let token = text::token(&token).map_err(|error| format!("{place}: {error}"))?;
        Ok((!token.is_empty()).then(|| token.to_owned()))
    }

    /// The file that has the token, and what has named it. Flags come before variables, and a token before a file.
    fn token_file(&self, env: &[(OsString, OsString)]) -> Option<(&'static str, PathBuf)> {
        let has_token = self.token.is_some() || token_variable(env).is_some();
        let from_variable =
            path_variable(env, "VAULTDB_TOKEN_FILE").filter(|file| !has_token && *file != Path::new(""));
        let from_flag = self.token_file.clone().map(|file| ("flag --token-file", file));
        from_flag.or(from_variable.map(|file| ("variable VAULTDB_TOKEN_FILE", file)))
    }

    /// Whether the credentials come from files that can be read again. A token goes before a certificate.
    fn is_renewable(&self, env: &[(OsString, OsString)]) -> bool {
        match self.token_file(env) {
            Some((_, file)) => regular_file(&file).is_some(),
            None => {
                self.token.is_none()
                    && token_variable(env).is_none()
                    && self.renewable_identity(env).is_some()
            }
        }
    }

    /// The files of the client certificate and of its key.
    fn identity_files(&self, env: &[(OsString, OsString)]) -> [Option<PathBuf>; 2] {
        [(&self.client_cert, "VAULTDB_CLIENT_CERT"), (&self.client_key, "VAULTDB_CLIENT_KEY")].map(
            |(given, name)| {
                given.clone().or_else(|| path_variable(env, name).filter(|file| *file != Path::new("")))
            },
        )
    }

    fn renewable_identity(&self, env: &[(OsString, OsString)]) -> Option<[PathBuf; 2]> {
        let [certificate, key] = self.identity_files(env);
        Some([regular_file(&certificate?)?, regular_file(&key?)?])
    }

    /// The client certificate and its key.
    fn identity(&self, env: &[(OsString, OsString)]) -> Result<Option<[Vec<u8>; 2]>, String> {
        let read = |file: PathBuf| read_bytes(&file).map_err(|error| format!("{}: {error}", file.display()));
        let [certificate, key] = self.identity_files(env);
        match (certificate.map(read).transpose()?, key.map(read).transpose()?) {
            (Some(certificate), Some(key)) => Ok(Some([certificate, key])),
            (None, None) => Ok(None),
            _ => {
                Err("give both --client-cert and --client-key, or both of their environment variables".into())
            }
        }
    }
}

fn token_variable(env: &[(OsString, OsString)]) -> Option<String> {
    let token = variable(env, "VAULTDB_TOKEN")?.to_string_lossy();
    (!text::trim(&token).is_empty()).then(|| token.into_owned())
}

/// Without the line end that a file of variables from Windows leaves.
fn path_variable(env: &[(OsString, OsString)], name: &str) -> Option<PathBuf> {
    let value = variable(env, name)?;
    Some(value.to_str().map_or_else(|| value.into(), |path| text::trim(path).into()))
}

#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// HTTP addresses of nodes; the first that responds is used [default: VAULTDB_ENDPOINTS, or localhost:11000]
    #[arg(long, value_name = "HOST:PORT,...")]
    endpoints: Option<String>,
    /// For how long a request is retried [default: 10s; import, follow start: 30s; follow promote: 3m; run, watch with a command, lease keep-alive: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Format of the result
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
    /// Sign in as this user instead of with a token; asks for the password
    #[arg(long, value_name = "NAME", conflicts_with_all = ["token", "token_file"])]
    user: Option<String>,
    /// File with the password for signing in; - is standard input
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

impl ClusterArgs {
    /// Returns the flag `--endpoints` and a space, or nothing if the flag was not given.
    ///
    /// A command line that reverts or resumes a change must repeat this flag, or it could change another cluster.
    pub fn endpoints_flag(&self) -> String {
        self.endpoints
            .as_ref()
            .map_or(String::new(), |given| format!("--endpoints={} ", shell_word(given.as_bytes())))
    }

    pub fn retry_policy(&self) -> RetryPolicy {
        let env = Vec::from_iter(std::env::vars_os());
        RetryPolicy::new(self.timeout, self.user.is_none() && self.client.is_renewable(&env))
    }

    /// With `--user`, this asks for the password. The first request signs in.
    ///
    /// # Errors
    /// [`Failure::Usage`] with the flag or the variable.
    pub fn check(&self, env: &[(OsString, OsString)], defaults: Options) -> Result<Cluster, Failure> {
        let (endpoints, options) = self.options(env, defaults).map_err(Failure::usage)?;
        let cluster = cluster(&endpoints, options.clone())?;
        if let Some(user) = &self.user {
            let password = self.password(user, &options, env)?;
            return Ok(match self.password_file.as_deref().and_then(regular_file) {
                Some(file) => cluster.with_password_file(user, &password, file),
                None => cluster.with_password(user, &password),
            });
        }
        if self.password_file.is_some() {
            return Err(Failure::usage(
                "flag --password-file: it is for signing in, so also give --user. A new password goes into --new-password-file",
            ));
        }
        Ok(match self.client.token_file(env).and_then(|(_, file)| regular_file(&file)) {
            Some(file) => cluster.with_token_file(file),
            None => cluster,
        })
    }

    /// Signs in, and returns the session.
    ///
    /// # Errors
    /// As [`ClusterArgs::check`], or why the sign-in failed.
    pub async fn session(&self, user: &str, env: &[(OsString, OsString)]) -> Result<String, Failure> {
        let (endpoints, options) = self.options(env, Options::default()).map_err(Failure::usage)?;
        let users = cluster(&endpoints, options.clone())?.users();
        let password = self.password(user, &options, env)?;
        Ok(users.sign_in(user, &password).await?)
    }

    fn options(
        &self,
        env: &[(OsString, OsString)],
        defaults: Options,
    ) -> Result<(Vec<String>, Options), String> {
        let credentials = self.client.clone().credentials(env)?;
        let endpoints = endpoints("flag --endpoints", self.endpoints.as_deref(), env, &credentials)?;
        Ok((
            endpoints,
            Options { credentials, timeout: self.timeout.unwrap_or(defaults.timeout), ..defaults },
        ))
    }

    fn password(
        &self,
        user: &str,
        options: &Options,
        env: &[(OsString, OsString)],
    ) -> Result<String, Failure> {
        // In etcd mode, a node may have users without TLS.
        let given = self.endpoints.as_deref().or_else(|| variable(env, "VAULTDB_ENDPOINTS")?.to_str());
        let says_http =
            given.unwrap_or_default().split(',').all(|address| address.trim().starts_with("http://"));
        if options.credentials.tls.is_none() && !says_http {
            return Err(Failure::usage(
                "a password is only sent over TLS: give --tls-ca with the file <data-dir>/ca.pem of a node. \
                 For a node in etcd mode without TLS, begin its address with http://",
            ));
        }
        current_password(user, self.password_file.as_deref())
    }
}

/// `None` for a pipe, which cannot be read again.
fn regular_file(file: &Path) -> Option<PathBuf> {
    locate(file).ok().filter(|found| !is_standard_stream(file) && found.is_file())
}

fn cluster(endpoints: &[String], options: Options) -> Result<Cluster, Failure> {
    // The error begins with the name of the option, which is also that of the flag.
    Cluster::new(endpoints, options).map_err(|error| Failure::usage(format!("flag --{error}")))
}

/// The addresses that were `given` with `flag`, or else those of the variable, as `host:port`.
///
/// # Errors
/// One sentence that names the flag or the variable.
pub fn endpoints(
    flag: &str,
    given: Option<&str>,
    env: &[(OsString, OsString)],
    credentials: &Credentials,
) -> Result<Vec<String>, String> {
    let (place, list) = match (given, variable(env, "VAULTDB_ENDPOINTS")) {
        (None, Some(list)) => ("variable VAULTDB_ENDPOINTS", list.to_string_lossy()),
        _ => (flag, given.unwrap_or(ENDPOINTS_DEFAULT).into()),
    };
    let addresses = list.split(',').map(|text| address(text::trim(text), credentials.tls.is_some()));
    addresses.collect::<Result<_, _>>().map_err(|reason| format!("{place}: {reason}"))
}

/// Also accepts the URL that a node logs when it is ready.
fn address(text: &str, is_tls: bool) -> Result<String, String> {
    if !text.contains("://") {
        let address = complete(text.trim_end_matches('/'));
        return check_address(&address).map(|()| address).map_err(|error| error.to_string());
    }
    match Target::from_url(text, is_tls)? {
        Target { address, path, .. } if path == "/" => Ok(address),
        _ => Err(format!("\"{text}\" must not have a path")),
    }
}

/// `:11000` means localhost.
pub fn complete(address: &str) -> String {
    match address.starts_with(':') {
        true => format!("localhost{address}"),
        false => address.to_owned(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        client: ClientArgs,
    }

    fn token(args: &[&str], env: &[(&str, &str)]) -> Result<Option<String>, String> {
        let env: Vec<_> = env.iter().map(|(name, value)| (name.into(), value.into())).collect();
        Line::try_parse_from(["vaultdb"].iter().chain(args))
            .map_err(|error| error.to_string())?
            .client
            .token(&env)
    }

    #[test]
    fn tokens_come_from_flags_variables_and_files_in_this_order() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        let utf16 = "\u{feff}# for the app\r\nvdb_file\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        fs::write(path, utf16.collect::<Vec<_>>()).unwrap();
        let both = [("VAULTDB_TOKEN_FILE", path), ("VAULTDB_TOKEN", "\u{feff}vdb_variable\r\n")];
        for (args, env, found) in [
            (&["--token", "vdb_flag\r"][..], &both[..], Some("vdb_flag")),
            (&["--token-file", path], &both, Some("vdb_file")),
            (&[], &both, Some("vdb_variable")),
            (&[], &[both[0], ("VAULTDB_TOKEN", "")], Some("vdb_file")),
            (&[], &[("VAULTDB_TOKEN_FILE", "")], None),
        ] {
            assert_eq!(token(args, env).unwrap().as_deref(), found, "{args:?} {env:?}");
        }
        assert!(token(&["--token", "a", "--token-file", path], &[]).is_err());
    }

    #[test]
    fn a_file_without_exactly_one_token_is_refused_unseen() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (content, reason) in
            [("\n", "no token"), ("vdb_a\nvdb_b", "several lines"), ("Bearer vdb_a", "character 7")]
        {
            fs::write(&file, content).unwrap();
            let refusal = token(&["--token-file", file.path().to_str().unwrap()], &[]).unwrap_err();
            assert!(refusal.contains(reason) && !refusal.contains("vdb_a"), "{refusal}");
        }
    }
}
