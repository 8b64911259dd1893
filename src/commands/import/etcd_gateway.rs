//! Requests to the JSON gateway of etcd 3.4 or later, and the flags that say how to reach it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use clap::Args;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::{json, Value};
use vaultdb_client::{tls, Client, Credentials, ErrorKind, Limits, Response};
use vaultdb_kv::text;

use crate::commands::target::Target;
use crate::input_file::read_bytes;

const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Of an answer that an error repeats.
const QUOTED_CHARS_MAX: usize = 200;
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";
/// A part of an error, and what to do about it.
const ADVICE: [(&str, &str); 7] = [
    ("has been compacted", "Pause etcd's compaction, or import from a snapshot"),
    ("user name is empty", "Give --etcd-user"),
    ("permission denied", "Give a --prefix that the user may read"),
    ("CommonName", "Give --etcd-user, and an --etcd-cert without a common name"),
    ("received fatal alert", "Check --etcd-cert and --etcd-key"),
    ("certificate", "Check the URL and --etcd-ca"),
    ("status 404", "Give the client URL of etcd 3.4 or later, with --enable-grpc-gateway"),
];

#[derive(Debug, Args)]
pub struct GatewayArgs {
    /// etcd: the authority to trust, for an https URL
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// etcd: a client certificate
    #[arg(long, value_name = "FILE", requires_all = ["etcd_ca", "etcd_key"])]
    etcd_cert: Option<PathBuf>,
    /// etcd: the key of the client certificate
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// etcd: a user, whose password is in the variable ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
}

impl GatewayArgs {
    /// # Errors
    /// One sentence that names the flag or the file.
    pub fn check(&self, url: &str) -> Result<Gateway, String> {
        if url.starts_with("https://") && self.etcd_ca.is_none() {
            return Err("flag --from-etcd: for https, give --etcd-ca".into());
        }
        let target =
            Target::from_url(url, self.etcd_ca.is_some()).map_err(|e| format!("flag --from-etcd: {e}"))?;
        if target.path != "/" {
            return Err("flag --from-etcd: give one URL, without a path; --prefix selects keys".into());
        }
        let login = match (&self.etcd_user, env::var(PASSWORD_VARIABLE)) {
            (None, _) => None,
            (Some(name), Ok(password)) => Some(json!({ "name": name, "password": password })),
            (Some(_), Err(_)) => {
                return Err(format!("flag --etcd-user: put the password into {PASSWORD_VARIABLE}"))
            }
        };
        let limits =
            Limits { timeout: REQUEST_TIMEOUT, body_bytes_max: ANSWER_BYTES_MAX, ..Limits::default() };
        Ok(Gateway {
            client: Client::new(limits, self.credentials()?),
            address: target.address,
            login,
            token: None,
        })
    }

    fn credentials(&self) -> Result<Credentials, String> {
        let Some(authority) = &self.etcd_ca else { return Ok(Credentials::default()) };
        let read = |file: &Path| {
            let pem = read_bytes(file).and_then(|bytes| text::pem(&bytes).map_err(io::Error::other));
            pem.map(String::into_bytes).map_err(|error| format!("{}: {error}", file.display()))
        };
        let identity = match (&self.etcd_cert, &self.etcd_key) {
            (Some(certificate), Some(key)) => Some([read(certificate)?, read(key)?].join(&b'\n')),
            _ => None,
        };
        let tls = tls::trust_other_system(&read(authority)?, identity.as_deref());
        Ok(Credentials { tls: Some(tls.map_err(|error| error.to_string())?), bearer: None })
    }
}

pub struct Gateway {
    client: Client,
    address: String,
    login: Option<Value>,
    token: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("an answer is longer than {ANSWER_BYTES_MAX} bytes")]
    TooLong,
    #[error("{0}")]
    Other(String),
}

#[derive(Deserialize)]
struct Session {
    token: String,
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
}

impl Gateway {
    pub async fn call<T: DeserializeOwned>(&mut self, path: &str, body: &Value) -> Result<T, GatewayError> {
        let mut response = self.post(path, body).await?;
        // There is no token yet, or it has expired. The status for that differs between releases of etcd.
        if let (400.., Some(login)) = (response.status, &self.login) {
            self.token = None;
            let session: Session = parse(&self.post("/v3/auth/authenticate", login).await?)?;
            self.token = Some(session.token);
            response = self.post(path, body).await?;
        }
        parse(&response)
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Response, GatewayError> {
        let sent = self.client.post_as(self.token.as_deref(), &self.address, path, body.to_string().into());
        sent.await.map_err(|error| match error.kind {
            // The client does not interpret this answer, so only its length can be unexpected.
            ErrorKind::Unexpected(_) => GatewayError::TooLong,
            kind => with_advice(kind.to_string()),
        })
    }
}

fn parse<T: DeserializeOwned>(Response { status, body, .. }: &Response) -> Result<T, GatewayError> {
    if *status == 200 {
        return serde_json::from_slice(body)
            .map_err(|error| GatewayError::Other(format!("the answer is not that of etcd: {error}")));
    }
    let text = serde_json::from_slice(body)
        .map_or_else(|_| String::from_utf8_lossy(body).into_owned(), |Refusal { message }| message);
    let quoted: String = text.chars().filter(|c| !c.is_control()).take(QUOTED_CHARS_MAX).collect();
    Err(with_advice(format!("status {status}: {quoted}")))
}

fn with_advice(error: String) -> GatewayError {
    GatewayError::Other(match ADVICE.iter().find(|(part, _)| error.contains(part)) {
        Some((_, advice)) => format!("{error}. {advice}"),
        None => error,
    })
}
