//! Requests to the JSON gateway of etcd 3.4 or later.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::{json, Value};
use vaultdb_client::{tls, Client, Credentials, ErrorKind, Limits, Response};

use crate::commands::etcd_access::EtcdAccess;
use crate::commands::target::Target;

const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Of an answer that an error repeats.
const QUOTED_CHARS_MAX: usize = 200;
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
    /// # Errors
    /// One sentence that names the flag or the file.
    pub fn new(url: &str, access: &EtcdAccess) -> Result<Self, String> {
        if url.starts_with("https://") && !access.is_tls() {
            return Err("flag --from-etcd: for https, give --etcd-ca".into());
        }
        let target = Target::from_url(url, access.is_tls()).map_err(|e| format!("flag --from-etcd: {e}"))?;
        if target.path != "/" {
            return Err("flag --from-etcd: give one URL, without a path; --prefix selects keys".into());
        }
        let login = access.login()?.map(|(name, password)| json!({ "name": name, "password": password }));
        let limits =
            Limits { timeout: REQUEST_TIMEOUT, body_bytes_max: ANSWER_BYTES_MAX, ..Limits::default() };
        let client = Client::new(limits, credentials(access)?);
        Ok(Self { client, address: target.address, login, token: None })
    }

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

fn credentials(access: &EtcdAccess) -> Result<Credentials, String> {
    let [Some(authority), certificate, key] = access.read_files()? else { return Ok(Credentials::default()) };
    let identity = certificate.zip(key).map(|(certificate, key)| format!("{certificate}\n{key}"));
    let tls = tls::trust_other_system(authority.as_bytes(), identity.as_ref().map(String::as_bytes));
    Ok(Credentials { tls: Some(tls.map_err(|error| error.to_string())?), bearer: None })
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
