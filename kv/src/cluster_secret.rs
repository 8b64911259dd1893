//! The secret that all nodes of a secure cluster know. Whoever knows it can become a member.
//!
//! Everything that nodes trust each other by is derived from it: the certificate authority and the credentials of nodes. So is the
//! credential of an admin. It needs no replicated state, so that nobody can be locked out.

use std::fmt;

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
use ring::hmac;

use crate::access::Principal;
use crate::bad_input::BadInput;
use crate::limits::{CLUSTER_SECRETS_MAX, CLUSTER_SECRET_BYTES_MIN};
use crate::member::NodeId;
use crate::secret_file::{flaw, secret_lines};

const CREDENTIAL_PREFIX: &str = "vdbn_";
/// A node makes a credential for each request, so this is the difference between the clocks of two nodes that still work together.
const CREDENTIAL_MS_MAX: u64 = 10 * 60 * 1_000;
/// How long an admin can use a credential.
const ADMIN_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(String);

/// The output never shows the secret.
impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret")
    }
}

impl ClusterSecret {
    /// # Errors
    /// If the system has no random numbers.
    pub fn random() -> Result<Self, getrandom::Error> {
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(random_bytes()?)))
    }

    /// Returns a key for one purpose, from which neither the secret nor the key for another purpose can be found.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        hmac::sign(&key, purpose.as_bytes()).as_ref().try_into().expect("HMAC-SHA256 has 32 bytes")
    }

    /// Returns a mark that tells secrets apart. It reveals no more than the public key of the certificate authority does.
    pub fn mark(&self) -> [u8; 8] {
        *self.derive("mark of the secret").first_chunk().expect("there are 32 bytes")
    }

    fn credential(&self, holder: &str, made_ms: &str) -> String {
        let mac = BASE64_URL_SAFE_NO_PAD.encode(self.derive(&format!("credential of {holder} at {made_ms}")));
        format!("{CREDENTIAL_PREFIX}{holder}.{made_ms}.{mac}")
    }
}

/// The first secret is used, the others are accepted as well: so a secret can be replaced while the cluster runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSecrets(Vec<ClusterSecret>);

impl ClusterSecrets {
    /// Reads one secret from each line, whatever the line contains. Nodes store the secrets and pass them on in this form.
    ///
    /// # Errors
    /// If there is none, or one is too short.
    pub fn parse(text: &str) -> Result<Self, BadInput> {
        let invalid = |reason| Err(BadInput::Parameter { name: "the cluster secret", reason });
        let secrets: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        if secrets.is_empty() || secrets.len() > CLUSTER_SECRETS_MAX {
            return invalid(format!("1 to {CLUSTER_SECRETS_MAX} lines are needed, not {}", secrets.len()));
        }
        if secrets.iter().any(|secret| secret.len() < CLUSTER_SECRET_BYTES_MIN) {
            return invalid(format!("at least {CLUSTER_SECRET_BYTES_MIN} random characters are needed"));
        }
        Ok(Self(secrets.into_iter().map(|secret| ClusterSecret(secret.to_owned())).collect()))
    }

    /// Reads a file that a person wrote. Comments and byte order marks are ignored, except in the lines of `in_use`, which has the secrets
    /// that the node has run with.
    ///
    /// # Errors
    /// If there is no secret, or a new one is too short or plainly not random.
    pub fn from_file(text: &str, in_use: &str) -> Result<Self, BadInput> {
        Self::parse(&secret_lines(text, in_use)?.join("\n"))
    }

    /// Returns the number of the first secret that is plainly not random, counted from 1, and the reason.
    pub fn guessable(&self) -> Option<(usize, &'static str)> {
        (1..).zip(&self.0).find_map(|(number, secret)| Some((number, flaw(&secret.0)?)))
    }

    /// Returns the text that [`ClusterSecrets::parse`] reads.
    pub fn to_text(&self) -> String {
        self.0.iter().map(|secret| secret.0.clone() + "\n").collect()
    }

    pub fn current(&self) -> &ClusterSecret {
        &self.0[0]
    }

    pub fn all(&self) -> &[ClusterSecret] {
        &self.0
    }

    /// Returns the credential that a node sends with its HTTP requests to others.
    pub fn node_credential(&self, node: Option<NodeId>, now_ms: u64) -> String {
        let node = node.map_or_else(|| "new".to_owned(), |id| id.to_string());
        self.current().credential(&node, &now_ms.to_string())
    }

    /// Returns a credential with which an operator signs in on every node.
    pub fn admin_credential(&self, now_ms: u64) -> String {
        self.current().credential("admin", &now_ms.to_string())
    }

    /// Returns the holder of a credential, or `None` if it is not valid.
    pub fn verify_credential(&self, text: &str, now_ms: u64) -> Option<Principal> {
        let (holder, rest) = text.strip_prefix(CREDENTIAL_PREFIX)?.split_once('.')?;
        let (made_ms, _) = rest.split_once('.')?;
        let (principal, age_ms_max) = match holder {
            "admin" => (Principal::Admin, ADMIN_MS_MAX),
            "new" => (Principal::NewNode, CREDENTIAL_MS_MAX),
            id => (Principal::Node(id.parse().ok()?), CREDENTIAL_MS_MAX),
        };
        let made = made_ms.parse::<u64>().ok()?;
        let is_recent =
            now_ms.saturating_sub(made) <= age_ms_max && made.saturating_sub(now_ms) <= CREDENTIAL_MS_MAX;
        let is_genuine = |secret: &ClusterSecret| is_equal(&secret.credential(holder, made_ms), text);
        (is_recent && self.0.iter().any(is_genuine)).then_some(principal)
    }
}

impl From<ClusterSecret> for ClusterSecrets {
    fn from(secret: ClusterSecret) -> Self {
        Self(vec![secret])
    }
}

/// Compares two texts in a time that does not depend on where they differ.
pub(crate) fn is_equal(a: &str, b: &str) -> bool {
    a.len() == b.len() && a.bytes().zip(b.bytes()).fold(0, |differing, (a, b)| differing | (a ^ b)) == 0
}

/// # Errors
/// If the system has no random numbers.
pub fn random_bytes() -> Result<[u8; 32], getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn secrets(text: &str) -> ClusterSecrets {
        ClusterSecrets::parse(text).expect("valid")
    }

    #[test]
    fn credentials_prove_the_secret_and_the_holder() {
        let (old, new) = ("o".repeat(32), "n".repeat(32));
        let mine = secrets(&old);
        for (credential, holder, age_ms_max) in [
            (mine.node_credential(None, NOW_MS), Principal::NewNode, CREDENTIAL_MS_MAX),
            (mine.node_credential(Some(7), NOW_MS), Principal::Node(7), CREDENTIAL_MS_MAX),
            (mine.admin_credential(NOW_MS), Principal::Admin, ADMIN_MS_MAX),
        ] {
            let holder = Some(holder);
            assert_eq!(mine.verify_credential(&credential, NOW_MS + age_ms_max), holder);
            assert_eq!(mine.verify_credential(&credential, NOW_MS + age_ms_max + 1), None, "expired");
            assert_eq!(mine.verify_credential(&credential, NOW_MS - CREDENTIAL_MS_MAX), holder);
            assert_eq!(
                mine.verify_credential(&credential, NOW_MS - CREDENTIAL_MS_MAX - 1),
                None,
                "too early"
            );
            assert_eq!(secrets(&new).verify_credential(&credential, NOW_MS), None, "another cluster");
            let both = secrets(&format!("{new}\n{old}\n"));
            assert_eq!(both.verify_credential(&credential, NOW_MS), holder, "while it is replaced");
        }
        let credential = mine.node_credential(Some(7), NOW_MS);
        for forged in ["_8.", "_new.", "_admin."].map(|holder| credential.replace("_7.", holder)) {
            assert_eq!(mine.verify_credential(&forged, NOW_MS), None, "{forged}");
        }
    }

    #[test]
    fn short_secrets_are_refused() {
        for bad in ["", "\n", "short", &format!("{}\nshort", "s".repeat(32))] {
            assert!(ClusterSecrets::parse(bad).is_err(), "{bad:?}");
        }
        let text = format!("{}\n{}\n", "a".repeat(32), "b".repeat(32));
        assert_eq!(secrets(&text).to_text(), text);
    }
}
