//! The cluster that is followed, and how to reach it.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::bad_input::BadInput;
use crate::decode;
use crate::limits::{
    SOURCE_CREDENTIAL_BYTES_MAX, SOURCE_URLS_MAX, SOURCE_URL_BYTES_MAX, UPSTREAM_CLUSTERS_MAX,
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Source {
    /// Of its etcd ports. They are shown to clients, so they must not contain credentials.
    #[serde(deserialize_with = "decode::list::<SOURCE_URLS_MAX, _, _>")]
    pub urls: Vec<String>,
    /// As in the headers of its answers.
    pub cluster_id: u64,
    /// The ids of the clusters that it follows, directly or not.
    #[serde(deserialize_with = "decode::list::<UPSTREAM_CLUSTERS_MAX, _, _>")]
    pub upstream: Vec<u64>,
    pub credentials: Credentials,
}

/// Certificates and the key are in PEM.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Credentials {
    pub ca: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
}

impl Credentials {
    fn bytes(&self) -> usize {
        let Self { ca, cert, key, user, password } = self;
        [ca, cert, key, user, password].into_iter().flatten().map(String::len).sum()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Source {
    /// Other nodes cannot decode a source that fails this check.
    ///
    /// # Errors
    /// [`BadInput::Parameter`].
    pub fn check(&self) -> Result<(), BadInput> {
        let reason = if !(1..=SOURCE_URLS_MAX).contains(&self.urls.len()) {
            format!("must have 1 to {SOURCE_URLS_MAX} URLs")
        } else if self.urls.iter().any(|url| url.len() > SOURCE_URL_BYTES_MAX) {
            format!("must have URLs of at most {SOURCE_URL_BYTES_MAX} bytes")
        } else if self.upstream.len() > UPSTREAM_CLUSTERS_MAX {
            format!("must not follow a chain of more than {UPSTREAM_CLUSTERS_MAX} clusters")
        } else if self.credentials.bytes() > SOURCE_CREDENTIAL_BYTES_MAX {
            format!("must have certificates and credentials of at most {SOURCE_CREDENTIAL_BYTES_MAX} bytes")
        } else {
            return Ok(());
        };
        Err(BadInput::Parameter { name: "source", reason })
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.urls.iter().map(String::len).sum::<usize>() + self.credentials.bytes()
    }
}

/// Its URLs.
impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.urls.join(","))
    }
}

pub(super) fn decode_source<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Source, D::Error> {
    let source = Source::deserialize(deserializer)?;
    source.check().map(|()| source).map_err(D::Error::custom)
}
