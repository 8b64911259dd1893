//! `vaultdb probe`: a health check for containers, which have no shell or curl.

use std::ffi::OsString;
use std::time::Duration;

use clap::Parser;
use vaultdb_client::{Client, Credentials, ErrorKind, Limits};
use vaultdb_config::Config;
use vaultdb_kv::member::check_address;
use vaultdb_kv::text::trim;
use vaultdb_kv::units::parse_duration;

use crate::advice::with_advice;
use crate::commands::block_on::block_on;
use crate::commands::client_args::ClientArgs;
use crate::commands::node_args::variable;
use crate::commands::target::Target;
use crate::failure::Failure;

const TIMEOUT_DEFAULT: &str = "2s";
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
const PATH_DEFAULT: &str = "/livez";

/// Asks a node for its health: exit code 0 when it answers 200, otherwise 1.
#[derive(Debug, Parser)]
pub struct ProbeArgs {
    /// URL to check [default: /livez at the address of VAULTDB_HADDR, or at localhost:11000]
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// How long to wait for the response, at most 60s
    #[arg(long, value_name = "DURATION", default_value = TIMEOUT_DEFAULT)]
    timeout: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug)]
pub struct Probe {
    target: Target,
    credentials: Credentials,
    timeout: Duration,
}

impl ProbeArgs {
    pub fn check(self, env: &[(OsString, OsString)]) -> Result<Probe, Failure> {
        let timeout = parse_duration(&self.timeout)
            .and_then(|timeout| match timeout {
                Duration::ZERO => Err("it must be more than 0".into()),
                timeout if timeout > TIMEOUT_MAX => Err(format!("\"{}\" is over 60s", self.timeout)),
                timeout => Ok(timeout),
            })
            .map_err(|reason| Failure::usage(format!("flag --timeout: {reason}")))?;
        let credentials = self.client.credentials(env).map_err(Failure::usage)?;
        let is_tls = credentials.tls.is_some();
        let target = match (&self.url, variable(env, "VAULTDB_HADDR")) {
            (Some(url), _) => Target::from_url(url, is_tls)
                .map_err(|reason| Failure::usage(format!("flag --url: {reason}")))?,
            (None, Some(haddr)) => at_bind_address(trim(&haddr.to_string_lossy()), is_tls)
                .map_err(|reason| Failure::usage(format!("variable VAULTDB_HADDR: {reason}")))?,
            (None, None) => Target { is_tls, address: Config::default().haddr, path: PATH_DEFAULT.into() },
        };
        Ok(Probe { target, credentials, timeout })
    }
}

/// The server on this machine that binds `address`.
fn at_bind_address(address: &str, is_tls: bool) -> Result<Target, String> {
    check_address(address).map_err(|e| e.to_string())?;
    let address = match address.rsplit_once(':') {
        Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => address.to_owned(),
    };
    Ok(Target { is_tls, address, path: PATH_DEFAULT.into() })
}

impl Probe {
    /// # Errors
    /// One line that says why the node is not healthy.
    pub fn run(self) -> Result<(), Failure> {
        let Self { target, credentials, timeout } = self;
        let client =
            Client::new(Limits { timeout, connect_timeout: timeout, ..Limits::default() }, credentials);
        block_on(async {
            let Err(error) = client.get(&target.address, &target.path).await else { return Ok(()) };
            let has_no_response = matches!(error.kind, ErrorKind::Unreachable(_) | ErrorKind::NoAnswer(_));
            let advice = has_no_response
                .then_some("Check that the node is running, and give its HTTP address with --url");
            Err(Failure::Other(with_advice(format!("{target}: {}", error.kind), advice)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets() {
        let target = |args: &[&str], env: &[(&str, &str)]| {
            let args = ProbeArgs::try_parse_from(["probe"].iter().chain(args)).expect("valid arguments");
            let env: Vec<_> = env.iter().map(|(name, value)| (name.into(), value.into())).collect();
            let Probe { target, timeout, .. } = args.check(&env).expect("a target");
            (target.to_string(), timeout.as_millis())
        };
        assert_eq!(target(&[], &[]), ("http://localhost:11000/livez".into(), 2_000));
        // Other variables of a node do not matter to a probe.
        let env = [("VAULTDB_HADDR", "0.0.0.0:8080"), ("VAULTDB_X", "y")];
        assert_eq!(target(&[], &env).0, "http://127.0.0.1:8080/livez");
        assert_eq!(
            target(&["--url", "http://h:1/readyz", "--timeout=1s"], &env),
            ("http://h:1/readyz".into(), 1_000)
        );
    }
}
