//! Configures the client of S3 from the `AWS_*` variables.
//!
//! Invariant: no request goes to a cloud's metadata address unless the operator has asked for that.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as ConfigKey};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::Url;

use super::authorities::Authorities;
use super::cause::cause;
use super::credentials::{check_source, NamedFailures};
use super::location::Access;
use super::transport::{Transport, RETRY_TIME_MAX};
use super::variables::Variables;
use crate::error::ArchiveError;

/// Longest wait for an answer or its next bytes. It includes sending the request, which may have a part of 8 MiB.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Sends nothing.
pub(super) fn connect(bucket: &str, variables: &Variables, access: Access) -> Result<AmazonS3, ArchiveError> {
    // Fails only if the process has one already.
    #[expect(deprecated, reason = "only for its lack of algorithms against quantum computers")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = configure(bucket, variables, access.machine_credentials).map_err(ArchiveError::Setting)?;
    let builder = builder.with_retry(RetryConfig {
        backoff: BackoffConfig { max_backoff: RETRY_PAUSE_MAX, ..BackoffConfig::default() },
        max_retries: usize::MAX,
        retry_timeout: access.retry_policy.map_or(RETRY_TIME_MAX, |policy| policy.time_max),
    });
    let mut transport = Transport {
        authorities: Authorities::named_by(variables).map_err(ArchiveError::Setting)?,
        retry_policy: access.retry_policy,
        container_token: variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned),
        credentials: None,
    };
    let failed = |error| ArchiveError::Setting(format!("cannot set up the S3 client: {}", cause(&error)));
    // object_store hands out its source of credentials only with a client, so a first one is built for that alone.
    let first = builder.clone().with_http_connector(transport.clone()).build().map_err(failed)?;
    let credentials = Arc::new(NamedFailures(first.credentials().clone()));
    transport.credentials = Some(credentials.clone());
    builder.with_credentials(credentials).with_http_connector(transport).build().map_err(failed)
}

fn configure(
    bucket: &str,
    variables: &Variables,
    machine_credentials: bool,
) -> Result<AmazonS3Builder, String> {
    variables.check()?;
    // The default limits the time of a whole download.
    let client = ClientOptions::new().with_timeout_disabled().with_read_timeout(SILENCE_MAX);
    let mut builder = AmazonS3Builder::new().with_client_options(client);
    for (key, value) in variables.settings() {
        builder = builder.with_config(key, value);
    }
    let builder = check_source(builder.with_bucket_name(bucket), variables, machine_credentials)?;
    let Some(endpoint) = variables.endpoint("S3") else { return Ok(builder) };
    let url = Url::parse(endpoint).ok().filter(|url| url.username().is_empty() && url.password().is_none());
    let Some(url) = url.filter(|url| ["http", "https"].contains(&url.scheme())) else {
        return Err(
            "AWS_ENDPOINT_URL must be https://HOST[:PORT] or http://HOST[:PORT], without a user".into()
        );
    };
    let names_bucket = format!("{}.", url.host_str().unwrap_or_default()).starts_with(&format!("{bucket}."));
    if variables.is_on("AWS_VIRTUAL_HOSTED_STYLE_REQUEST") && !names_bucket {
        return Err(format!(
            "with AWS_VIRTUAL_HOSTED_STYLE_REQUEST, the host of AWS_ENDPOINT_URL must begin with the bucket, {bucket}"
        ));
    }
    // A system without certificates would be an error. Without TLS, only a role needs them, to get its keys.
    let needs_no_certificates = url.scheme() == "http" && variables.has_keys();
    let no_certificates = ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    let builder = if needs_no_certificates { builder.with_config(no_certificates, "true") } else { builder };
    Ok(builder.with_allow_http(url.scheme() == "http"))
}
