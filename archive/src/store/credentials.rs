//! Chooses the source of credentials in the order of Amazon's SDKs: keys, a web identity, the container, the machine.
//!
//! Invariant: a source that is named but cannot be used is an error, so a later one never takes its place.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey as ConfigKey, AwsCredential, AwsCredentialProvider,
};
use object_store::{CredentialProvider, Error};
use reqwest::Url;

use super::cause::cause;
use super::variables::Variables;

/// These addresses of ECS and EKS may get a container's token without TLS, as loopback may.
const CONTAINER_AGENTS: [&str; 4] = ["localhost", "169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

/// Adds the settings that object_store does not derive from the variables.
pub(super) fn check_source(
    builder: AmazonS3Builder,
    variables: &Variables,
    allows_machine: bool,
) -> Result<AmazonS3Builder, String> {
    let has = |name| variables.get(name).is_some();
    if variables.has_keys() {
        return Ok(builder);
    }
    if has("AWS_PROFILE") {
        return Err(
            "AWS_PROFILE is not supported: run `eval \"$(aws configure export-credentials --format env)\"`"
                .into(),
        );
    }
    match (has("AWS_ROLE_ARN"), has("AWS_WEB_IDENTITY_TOKEN_FILE"), variables.endpoint("STS")) {
        (false, false, _) => {}
        (true, true, None) => return Ok(builder),
        (true, true, Some(url)) if url.starts_with("https://") => {
            return Ok(builder.with_config(ConfigKey::StsEndpoint, url))
        }
        (true, true, _) => {
            return Err("a web identity token is sent only with TLS: set AWS_ENDPOINT_URL_STS".into())
        }
        _ => {
            return Err(
                "S3 needs credentials: set both AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, or neither"
                    .into(),
            )
        }
    }
    let machine = variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT").map(|url| url.trim_end_matches('/'));
    let wants_ipv6 = variables
        .get("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE")
        .is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
    match variables.get("AWS_CONTAINER_CREDENTIALS_FULL_URI") {
        _ if !allows_machine => Err(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or allow those of this \
                                     machine's role with --backup-machine-credentials"
                .into(),
        ),
        _ if has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") => Ok(builder),
        Some(url) if !may_get_token(url) => {
            Err("AWS_CONTAINER_CREDENTIALS_FULL_URI needs https, unless it is on loopback".into())
        }
        Some(_) if has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") => Ok(builder),
        // object_store asks the container only if there is a file. The transport replaces its empty token.
        Some(_) => Ok(builder.with_config(ConfigKey::ContainerAuthorizationTokenFile, "/dev/null")),
        None if variables.is_on("AWS_EC2_METADATA_DISABLED") => {
            Err("S3 needs credentials, but AWS_EC2_METADATA_DISABLED is set".into())
        }
        None => Ok(match machine.or(wants_ipv6.then_some("http://[fd00:ec2::254]")) {
            Some(url) => builder.with_metadata_endpoint(url),
            None => builder,
        }),
    }
}

fn may_get_token(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    url.scheme() == "https"
        || CONTAINER_AGENTS.contains(&host)
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// A source whose failures cannot be taken for those of the bucket.
#[derive(Debug)]
pub(super) struct NamedFailures(pub AwsCredentialProvider);

#[async_trait]
impl CredentialProvider for NamedFailures {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>, Error> {
        let named = |error| format!("cannot get the credentials of the role: {}", cause(&error)).into();
        self.0.get_credential().await.map_err(|error| Error::Generic { store: "S3", source: named(error) })
    }
}
