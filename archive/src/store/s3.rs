//! Configures the client of S3 from the `AWS_*` variables.
//!
//! Invariant: no request goes to a cloud's metadata address unless the operator has asked for that.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as ConfigKey};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::Url;

use super::authorities::Authorities;
use super::cause::cause;
use super::location::Access;
use super::transport::{Connector, RetryPolicy};
use crate::error::ArchiveError;

/// Longest wait for an answer or its next bytes. It includes sending the request, which may have a part of 8 MiB.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Few, so that a failure shows soon. The uploader begins again by itself, and commands have a `RetryPolicy`.
const RETRIES_MAX: usize = 4;
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// No retry begins later than this after the request.
const RETRY_TIME_MAX: Duration = Duration::from_secs(180);

pub(super) type Variables = BTreeMap<String, String>;

pub(super) fn environment() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Sends nothing.
pub(super) fn connect(bucket: &str, variables: &Variables, access: Access) -> Result<AmazonS3, ArchiveError> {
    let builder = configure(variables.clone().into_iter(), access.machine_credentials)
        .map_err(ArchiveError::Setting)?;
    let authorities = authorities(variables, &builder).map_err(ArchiveError::Setting)?;
    let credentials = Arc::new(OnceLock::new());
    let connector =
        Connector { authorities, retry_policy: access.retry_policy, credentials: credentials.clone() };
    let builder = builder.with_http_connector(connector).with_retry(retries(access.retry_policy));
    // Fails only if the process has one already.
    #[expect(deprecated, reason = "only for its lack of algorithms against quantum computers")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let built = builder.with_bucket_name(bucket).build();
    let store = built
        .map_err(|error| ArchiveError::Setting(format!("cannot set up the S3 client: {}", cause(&error))))?;
    credentials.get_or_init(|| Arc::downgrade(store.credentials()));
    Ok(store)
}

fn retries(policy: Option<RetryPolicy>) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig { max_backoff: RETRY_PAUSE_MAX, ..BackoffConfig::default() },
        max_retries: policy.map_or(RETRIES_MAX, |_| usize::MAX),
        retry_timeout: policy.map_or(RETRY_TIME_MAX, |policy| policy.time_max),
    }
}

/// `AWS_CA_BUNDLE` replaces the authorities of the system, as in Amazon's tools. So does `SSL_CERT_FILE`.
fn authorities(variables: &Variables, builder: &AmazonS3Builder) -> Result<Option<Authorities>, String> {
    let is_on = |key| builder.get_config_value(&ConfigKey::Client(key)).is_some_and(|value| value != "false");
    let needs_none = is_on(ClientConfigKey::AllowHttp) && is_on(ClientConfigKey::NoSystemCertificates);
    if needs_none || is_on(ClientConfigKey::AllowInvalidCertificates) {
        return Ok(None);
    }
    if let Some(path) = variables.get("AWS_CA_BUNDLE").map(|path| path.trim()).filter(|path| !path.is_empty())
    {
        return match path.contains("-----BEGIN") {
            true => Err("AWS_CA_BUNDLE must be the name of a file, not its content".into()),
            false => {
                Authorities::read(path).map(Some).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))
            }
        };
    }
    // The client of object_store reads these, too. It is left with what it alone can add or skip.
    let has_more =
        ["SSL_CERT_DIR", "AWS_PROXY_CA_CERTIFICATE"].iter().any(|name| variables.contains_key(*name));
    Ok(variables.get("SSL_CERT_FILE").filter(|_| !has_more).and_then(|path| Authorities::read(path).ok()))
}

fn configure(
    variables: impl Iterator<Item = (String, String)>,
    machine_credentials: bool,
) -> Result<AmazonS3Builder, String> {
    // The default limits the time of a whole download.
    let client = ClientOptions::new().with_timeout_disabled().with_read_timeout(SILENCE_MAX);
    let mut builder = AmazonS3Builder::new().with_client_options(client);
    for (name, value) in
        variables.filter(|(name, value)| name.starts_with("AWS_") && !value.trim().is_empty())
    {
        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        // A line break often comes with the file from which a secret was made. The client panics on what no header can hold.
        let value = value.trim();
        if is_sent_in_header(key) && !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("{name} has a space, a line break or a character that is not ASCII"));
        }
        builder = builder.with_config(key, value);
    }
    let has = |key| builder.get_config_value(&key).is_some();
    let has_keys = has(ConfigKey::AccessKeyId) && has(ConfigKey::SecretAccessKey);
    let has_role = has(ConfigKey::WebIdentityTokenFile) && has(ConfigKey::RoleArn);
    if !(has_keys || has_role || machine_credentials) {
        return Err(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or allow those of this \
                    machine's role with --backup-machine-credentials"
                .into(),
        );
    }
    let endpoint =
        [ConfigKey::S3Endpoint, ConfigKey::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let Some(endpoint) = endpoint else { return Ok(builder) };
    let url = Url::parse(&endpoint).ok().filter(|url| url.username().is_empty() && url.password().is_none());
    match url.as_ref().map(Url::scheme) {
        Some("https") => Ok(builder),
        Some("http") => {
            // A system without certificates would be an error. Only a role needs them here, to get its keys.
            let no_certificates = ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
            Ok(builder.with_allow_http(true).with_config(no_certificates, has_keys.to_string()))
        }
        _ => Err("AWS_ENDPOINT_URL must be https://HOST[:PORT] or http://HOST[:PORT], without a user".into()),
    }
}

fn is_sent_in_header(key: ConfigKey) -> bool {
    use ConfigKey::{AccessKeyId, DefaultRegion, Endpoint, Region, S3Endpoint, Token};
    matches!(key, AccessKeyId | Token | Region | DefaultRegion | Endpoint | S3Endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b\n";

    /// Whether plain HTTP is allowed. Builds no client, so nothing can be sent.
    fn configured(variables: &str, machine_credentials: bool) -> Result<bool, String> {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let builder = configure(pairs.map(|(name, value)| (name.into(), value.into())), machine_credentials)?;
        Ok(builder.get_config_value(&ConfigKey::Client(ClientConfigKey::AllowHttp)).as_deref()
            == Some("true"))
    }

    #[test]
    fn without_keys_the_metadata_address_must_be_allowed() {
        for variables in [
            "",
            "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=",
            "AWS_ACCESS_KEY_ID=a",
            "AWS_ROLE_ARN=a",
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/a",
        ] {
            assert!(
                configured(variables, false).is_err_and(|error| error.contains("needs credentials")),
                "{variables}"
            );
        }
        assert_eq!(configured("", true), Ok(false));
        assert_eq!(configured(KEYS, false), Ok(false));
        assert_eq!(configured("AWS_ROLE_ARN=a AWS_WEB_IDENTITY_TOKEN_FILE=b", false), Ok(false));
    }

    #[test]
    fn variables_are_checked_before_they_reach_the_client() {
        let with = |variable| configured(&format!("{KEYS} {variable}"), false);
        assert_eq!(with("AWS_ENDPOINT_URL=http://127.0.0.1:1"), Ok(true));
        assert_eq!(with("AWS_ENDPOINT_URL=http://127.0.0.1:1 AWS_ENDPOINT_URL_S3=https://[::1]"), Ok(false));
        for bad in ["AWS_ENDPOINT_URL=localhost:1", "AWS_ENDPOINT_URL=http://a:b@[::1]", "AWS_REGION=a\nb"] {
            let name = bad.split('=').next().expect("a name");
            assert!(with(bad).is_err_and(|error| error.starts_with(name)), "{bad}");
        }
    }
}
