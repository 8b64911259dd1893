//! The authorities that the user names for S3, and an HTTP client that trusts only these.
//!
//! object_store can add authorities to its own client, but that refuses a server whose certificate is itself the authority.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Client, NoProxy, Proxy};
use rustls::ClientConfig;
use vaultdb_client::tls::trust_other_system;
use vaultdb_kv::units::parse_duration;

use super::variables::Variables;

/// A bundle of all public authorities has a quarter of a mebibyte.
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Clone)]
pub(super) struct Authorities(Arc<ClientConfig>);

impl Authorities {
    /// `AWS_CA_BUNDLE` replaces the authorities of the system, as in Amazon's tools. So does `SSL_CERT_FILE`. This blocks.
    pub fn named_by(variables: &Variables) -> Result<Option<Self>, String> {
        let needs_none =
            variables.has_keys() && variables.endpoint("S3").is_some_and(|url| url.starts_with("http:"));
        // The client of object_store reads these, too. It is left with what it alone can add or skip.
        let has_more = variables.get("SSL_CERT_DIR").or(variables.get("AWS_PROXY_CA_CERTIFICATE")).is_some();
        match variables.get("AWS_CA_BUNDLE") {
            _ if needs_none || variables.is_on("AWS_ALLOW_INVALID_CERTIFICATES") => Ok(None),
            Some(pem) if pem.contains("-----BEGIN") => {
                Err("AWS_CA_BUNDLE must be the name of a file, not its content".into())
            }
            Some(path) => {
                Self::read(path).map(Some).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))
            }
            None => Ok(variables
                .get("SSL_CERT_FILE")
                .filter(|_| !has_more)
                .and_then(|path| Self::read(path).ok())),
        }
    }

    fn read(path: &str) -> Result<Self, String> {
        let mut pem = Vec::new();
        let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut pem));
        if read.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
            return Err(format!("it has more than {FILE_BYTES_MAX} bytes: is it the right file?"));
        }
        trust_other_system(&pem, None).map(Self).map_err(|error| error.to_string())
    }

    pub fn client(&self, options: &ClientOptions) -> reqwest::Result<Client> {
        let option = |key| options.get_config_value(&key);
        let time = |key| option(key).and_then(|text| parse_duration(&text).ok());
        let mut builder = Client::builder()
            .tls_backend_preconfigured(ClientConfig::clone(&self.0))
            .https_only(option(ClientConfigKey::AllowHttp).as_deref() != Some("true"))
            .user_agent("vaultdb")
            .http1_only();
        if let Some(time) = time(ClientConfigKey::ConnectTimeout) {
            builder = builder.connect_timeout(time);
        }
        if let Some(time) = time(ClientConfigKey::ReadTimeout) {
            builder = builder.read_timeout(time);
        }
        if let Some(url) = option(ClientConfigKey::ProxyUrl) {
            let excluded =
                option(ClientConfigKey::ProxyExcludes).and_then(|list| NoProxy::from_string(&list));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
        }
        builder.build()
    }
}
