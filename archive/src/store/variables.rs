//! Amazon's environment variables.
//!
//! Invariant: a variable that would change where requests go, or whose keys sign them, is obeyed or refused.

use std::collections::BTreeMap;

use object_store::aws::AmazonS3ConfigKey as ConfigKey;

const REFUSED_SWITCHES: [&str; 2] = ["AWS_USE_FIPS_ENDPOINT", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"];

#[derive(Debug)]
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub fn of_process() -> Self {
        let all = std::env::vars_os();
        Self::new(all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))))
    }

    /// A line break often comes with the file from which a secret was made, so values are trimmed. An empty one counts as unset.
    pub fn new(all: impl Iterator<Item = (String, String)>) -> Self {
        let trimmed = all.map(|(name, value)| (name, value.trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|value| !["false", "0", "off", "no", "n"].contains(&&*value.to_lowercase()))
    }

    pub fn has_keys(&self) -> bool {
        self.get("AWS_ACCESS_KEY_ID").and(self.get("AWS_SECRET_ACCESS_KEY")).is_some()
    }

    /// Returns the endpoint of a service, or else that of all services.
    pub fn endpoint(&self, service: &str) -> Option<&str> {
        [&format!("AWS_ENDPOINT_URL_{service}"), "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
            .iter()
            .find_map(|name| self.get(name))
    }

    /// Returns those that object_store knows.
    pub fn settings(&self) -> impl Iterator<Item = (ConfigKey, &str)> {
        let own = self.0.iter().filter(|(name, _)| name.starts_with("AWS_"));
        own.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value.as_str())))
    }

    pub fn check(&self) -> Result<(), String> {
        use ConfigKey::{AccessKeyId, DefaultRegion, Endpoint, Region, S3Endpoint, Token};
        if let Some(name) = REFUSED_SWITCHES.iter().find(|name| self.is_on(name)) {
            return Err(format!(
                "{name} is not supported: unset it, and name the endpoint in AWS_ENDPOINT_URL"
            ));
        }
        // The client panics on what no header can hold.
        let is_header =
            |key| matches!(key, AccessKeyId | Token | Region | DefaultRegion | Endpoint | S3Endpoint);
        match self
            .settings()
            .find(|(key, value)| is_header(*key) && !value.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            Some((key, _)) => {
                Err(format!("{} has a space or a character that is not ASCII", key.as_ref().to_uppercase()))
            }
            None => Ok(()),
        }
    }
}
