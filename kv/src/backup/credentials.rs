//! The tokens, users and roles in a backup (ADR 39).
//!
//! Invariant: without the cluster secret, sealed credentials reveal nothing but their size.

use std::fmt;
use std::sync::Arc;

use chacha20poly1305::aead::{Aead, KeyInit};
use chacha20poly1305::XChaCha20Poly1305;

use super::format::{CREDENTIALS, SECURITY};
use crate::cluster_secret::{ClusterSecret, ClusterSecrets};
use crate::credentials::{decode_part, encode_parts};
use crate::tokens::Tokens;
use crate::users::Users;

const NONCE_BYTES: usize = 24;
/// These take the place of the [`Protection`] for a cluster in etcd's place. It has no secret, so its credentials are open.
const ETCD_AUTH_DISABLED: u8 = 2;
const ETCD_AUTH_ENABLED: u8 = 3;

/// Who can read the credentials in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Whoever has the backup.
    Open = 0,
    /// Only who also knows the cluster secret.
    Sealed = 1,
}

/// For [`BackupEncoder::credentials`](super::BackupEncoder::credentials).
pub struct CredentialFrame {
    pub(super) kind: u8,
    pub(super) payload: Vec<u8>,
}

/// Each frame is encoded when its turn comes. Only a cluster in etcd's place has no secret.
pub fn credential_frames(
    tokens: &Tokens,
    secret: Option<&ClusterSecret>,
    protection: Protection,
) -> impl Iterator<Item = CredentialFrame> + use<> {
    let cipher = secret.filter(|_| protection == Protection::Sealed).map(cipher);
    let parts = encode_parts(tokens).map(move |part| match &cipher {
        None => part,
        Some(cipher) => seal(cipher, &part),
    });
    let (mark, kind) = match secret {
        Some(secret) => (secret.mark(), protection as u8),
        None if tokens.users().is_auth_enabled() => ([0; 8], ETCD_AUTH_ENABLED),
        None => ([0; 8], ETCD_AUTH_DISABLED),
    };
    let last = CredentialFrame { kind: SECURITY, payload: [&mark[..], &[kind]].concat() };
    parts.map(|payload| CredentialFrame { kind: CREDENTIALS, payload }).chain([last])
}

fn cipher(secret: &ClusterSecret) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&secret.derive("credentials in a backup").into())
}

fn seal(cipher: &XChaCha20Poly1305, part: &[u8]) -> Vec<u8> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce).expect("the node has drawn random numbers at its start");
    [&nonce[..], &cipher.encrypt(&nonce.into(), part).expect("a part is far below 256 GiB")].concat()
}

fn unseal(cipher: &XChaCha20Poly1305, sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, encrypted) = sealed.split_first_chunk::<NONCE_BYTES>()?;
    cipher.decrypt(&(*nonce).into(), encrypted).ok()
}

/// All credentials of a cluster that is secure or in etcd's place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedCredentials {
    /// Of the cluster's first secret.
    mark: Option<[u8; 8]>,
    content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    Open(Arc<Tokens>),
    Sealed(Vec<Vec<u8>>),
}

impl SavedCredentials {
    /// From the payloads of their frames.
    pub(super) fn decode(parts: Vec<Vec<u8>>, last: &[u8]) -> Result<Self, String> {
        let (mark, content) = match last.split_first_chunk() {
            Some((mark, [0])) => (Some(*mark), Content::Open(collect(parts.into_iter().map(Some))?)),
            Some((mark, [1])) => (Some(*mark), Content::Sealed(parts)),
            Some((_, [switch @ (ETCD_AUTH_DISABLED | ETCD_AUTH_ENABLED)])) => {
                let tokens = Arc::unwrap_or_clone(collect(parts.into_iter().map(Some))?);
                let users = Users::clone(tokens.users()).with_auth_enabled(*switch == ETCD_AUTH_ENABLED);
                (None, Content::Open(tokens.with_users(users).into()))
            }
            _ => return Err("the end of the credentials is malformed".into()),
        };
        Ok(Self { mark, content })
    }

    /// Whether the cluster's certificates and sessions came from this secret.
    pub fn belong_to(&self, secret: &ClusterSecret) -> bool {
        self.mark == Some(secret.mark())
    }

    /// Whether the cluster refused clients without credentials.
    pub fn were_required(&self) -> bool {
        self.mark.is_some()
            || matches!(&self.content, Content::Open(tokens) if tokens.users().is_auth_enabled())
    }

    /// `None` if they are sealed with a secret that is not among these.
    ///
    /// # Errors
    /// If sealed credentials were altered.
    pub fn open(&self, secrets: Option<&ClusterSecrets>) -> Result<Option<Arc<Tokens>>, String> {
        let parts = match &self.content {
            Content::Open(tokens) => return Ok(Some(tokens.clone())),
            Content::Sealed(parts) => parts,
        };
        let secret = secrets.into_iter().flat_map(ClusterSecrets::all).find(|secret| self.belong_to(secret));
        secret.map(cipher).map(|cipher| collect(parts.iter().map(|part| unseal(&cipher, part)))).transpose()
    }
}

impl fmt::Display for SavedCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content {
            Content::Open(tokens) => tokens.fmt(f),
            Content::Sealed(_) => {
                f.write_str("sealed; only a restore with the same cluster secret gets them")
            }
        }
    }
}

fn collect(parts: impl Iterator<Item = Option<Vec<u8>>>) -> Result<Arc<Tokens>, String> {
    let mut tokens = Tokens::default();
    for part in parts {
        decode_part(&part.ok_or("the sealed credentials were altered")?, &mut tokens)?;
    }
    Ok(tokens.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::{PasswordHash, UserChange};

    #[test]
    fn only_the_secret_opens_sealed_credentials() {
        let secrets = |letters: &str| {
            let lines = Vec::from_iter(letters.chars().map(|letter| letter.to_string().repeat(32)));
            ClusterSecrets::parse(&lines.join("\n")).expect("valid")
        };
        let (mut tokens, password) = (Tokens::default(), Some(PasswordHash("$2b$hash".into())));
        tokens.change_users(&UserChange::AddUser { name: "ada".into(), password });
        for protection in [Protection::Open, Protection::Sealed] {
            let frames = credential_frames(&tokens, Some(secrets("a").current()), protection);
            let [part, last] =
                <[_; 2]>::try_from(Vec::from_iter(frames.map(|frame| frame.payload))).expect("two");
            let is_open = protection == Protection::Open;
            assert_eq!(part.windows(4).any(|bytes| bytes == b"$2b$"), is_open);
            let saved = SavedCredentials::decode(vec![part.clone()], &last).expect("valid");
            for (given, opens) in
                [(Some("a"), true), (Some("ba"), true), (Some("b"), is_open), (None, is_open)]
            {
                let opened = saved.open(given.map(secrets).as_ref()).expect("intact");
                assert_eq!(opened.as_deref(), opens.then_some(&tokens), "{protection:?}, {given:?}");
            }
            let cut = SavedCredentials::decode(vec![part[..part.len() - 1].to_vec()], &last);
            assert!(cut.and_then(|cut| cut.open(Some(&secrets("a")))).is_err());
        }
    }
}
