//! How client commands find the nodes of a cluster and sign in.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use vaultdb_client::tls::{trust_authority, trust_authority_as};
use vaultdb_client::{Bearer, Cluster, Credentials, Options};
use vaultdb_kv::member::check_address;
use vaultdb_kv::units::parse_duration;

use crate::commands::node_args::variable;
use crate::commands::output::Output;
use crate::commands::target::Target;

const ENDPOINTS_DEFAULT: &str = ":11000";

#[derive(Debug, Clone, Args)]
pub struct ClientArgs {
    /// Access token; better in the variable VAULTDB_TOKEN
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// Use TLS, and trust this authority: ca.pem in a node's data directory [default: VAULTDB_TLS_CA]
    #[arg(long, value_name = "FILE")]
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
        let from_variable = || Some(("variable VAULTDB_TLS_CA", variable(env, "VAULTDB_TLS_CA")?.into()));
        // As for the node on the same machine: a plain one has no such file.
        let from_node = || {
            let file = Path::new(variable(env, "VAULTDB_DATA_DIR")?).join("ca.pem");
            file.exists().then_some(("variable VAULTDB_DATA_DIR", file))
        };
        let given = self.tls_ca.map(|file| ("flag --tls-ca", file)).or_else(from_variable).or_else(from_node);
        let trust = |(place, file): (&str, PathBuf)| {
            let failed = |error: String| format!("{place}: {}: {error}", file.display());
            let pem = fs::read(&file).map_err(|error| failed(error.to_string()))?;
            let tls = trust_authority(&pem).map_err(|error| failed(error.to_string()))?;
            let Some([certificate, key]) = &identity else { return Ok(tls) };
            trust_authority_as(&pem, certificate, key).map_err(|error| error.to_string())
        };
        let tls = given.map(trust).transpose()?;
        let from_variable = || Some(variable(env, "VAULTDB_TOKEN")?.to_string_lossy().into_owned());
        // It may come from a file.
        let trim = |token: String| token.trim_start_matches('\u{feff}').trim().to_owned();
        match (tls, self.token.or_else(from_variable).map(trim).filter(|token| !token.is_empty())) {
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

    /// The client certificate and its key.
    fn identity(&self, env: &[(OsString, OsString)]) -> Result<Option<[Vec<u8>; 2]>, String> {
        let read = |given: &Option<PathBuf>, name| {
            let file =
                given.clone().or_else(|| Some(variable(env, name).filter(|file| !file.is_empty())?.into()));
            file.map(|file| fs::read(&file).map_err(|error| format!("{}: {error}", file.display())))
                .transpose()
        };
        match (read(&self.client_cert, "VAULTDB_CLIENT_CERT")?, read(&self.client_key, "VAULTDB_CLIENT_KEY")?)
        {
            (Some(certificate), Some(key)) => Ok(Some([certificate, key])),
            (None, None) => Ok(None),
            _ => Err("give both --client-cert and --client-key, or both of their variables".into()),
        }
    }
}

#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// HTTP addresses of nodes; the first that answers is used [default: VAULTDB_ENDPOINTS, or localhost:11000]
    #[arg(long, value_name = "HOST:PORT,...")]
    endpoints: Option<String>,
    /// For how long a request is retried [default: 10s; import: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Format of the result
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
    #[command(flatten)]
    client: ClientArgs,
}

impl ClusterArgs {
    /// # Errors
    /// One sentence that names the flag or the variable.
    pub fn check(&self, env: &[(OsString, OsString)], defaults: Options) -> Result<Cluster, String> {
        let credentials = self.client.clone().credentials(env)?;
        let endpoints = endpoints("flag --endpoints", self.endpoints.as_deref(), env, &credentials)?;
        let options = Options { credentials, timeout: self.timeout.unwrap_or(defaults.timeout), ..defaults };
        // The error begins with the name of the option, which is also that of the flag.
        Cluster::new(endpoints, options).map_err(|error| format!("flag --{error}"))
    }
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
    let addresses = list.split(',').map(|text| address(text.trim(), credentials.tls.is_some()));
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
