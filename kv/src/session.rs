//! What a user gets for its password, and sends with later requests.
//!
//! A session is signed with the cluster secret, so every node accepts it, and none stores it. It names the password for which it
//! was made, and ends with that, or when its user signs out. Nodes in etcd's place have no cluster secret, and sign with a
//! [`SessionKey`].

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};

use crate::cluster_secret::{is_equal, random_bytes, ClusterSecret, ClusterSecrets};
use crate::users::{PasswordHash, SessionKey, User};

const SESSION_PREFIX: &str = "vdbu_";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Session {
    pub user: String,
    password_stamp: String,
    /// The Unix time of the sign-in, if the session expires.
    pub issued_ms: Option<u64>,
    /// Later sessions have higher IDs. All sessions from before [`SESSION_IDS`](crate::version::SESSION_IDS) have the ID 0.
    pub id: u64,
}

impl Session {
    /// `None` for a user without a password.
    pub fn of(user: &User) -> Option<Self> {
        Some(Self { user: user.name.clone(), password_stamp: user.password_stamp()?, issued_ms: None, id: 0 })
    }

    /// Gives the session an ID of its own. The random part tells apart the sessions that begin in the same millisecond.
    pub fn assign_id(&mut self, user: &User, now_ms: u64) {
        let [a, b, ..] = Self::random_key().0;
        let unused = user.password.as_ref().map_or(0, PasswordHash::unused_id);
        self.id = unused.max(now_ms << u16::BITS).saturating_add(u16::from_be_bytes([a, b]).into());
    }

    /// Whether the user still has the password for which it was made, and has not ended it.
    pub fn fits(&self, user: &User) -> bool {
        user.password_stamp().as_ref() == Some(&self.password_stamp)
            && user.password.as_ref().is_some_and(|password| !password.has_ended(self.id))
    }

    pub fn random_key() -> SessionKey {
        SessionKey(random_bytes().expect("the node has drawn random numbers at its start"))
    }

    /// A cluster that was forced from a member's directory has the same key, but another id.
    pub fn secret_in(cluster_id: &str, key: &SessionKey) -> Option<ClusterSecrets> {
        ClusterSecrets::parse(&format!("{} in {cluster_id}", BASE64_URL_SAFE_NO_PAD.encode(key.0))).ok()
    }

    /// What the text claims to be.
    pub fn unverified(text: &str) -> Option<Self> {
        let (user, rest) = text.strip_prefix(SESSION_PREFIX)?.split_once('.')?;
        let user = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(user).ok()?).ok()?;
        let claim = rest.split_once('.')?.0;
        let (stamps, id) = claim.split_once('+').unwrap_or((claim, "0"));
        let mut stamps = stamps.split('~');
        let password_stamp = stamps.next()?.to_owned();
        let issued_ms = stamps.next().map(str::parse).transpose().ok()?;
        Some(Self { user, password_stamp, issued_ms, id: id.parse().ok()? })
    }

    /// `None` unless a node of this cluster has signed it.
    pub fn verify(text: &str, secrets: &ClusterSecrets) -> Option<Self> {
        let session = Self::unverified(text)?;
        secrets.all().iter().any(|secret| is_equal(&session.sign(secret), text)).then_some(session)
    }

    pub fn sign(&self, secret: &ClusterSecret) -> String {
        let issued = self.issued_ms.map(|ms| format!("~{ms}")).unwrap_or_default();
        let id = if self.id == 0 { String::new() } else { format!("+{}", self.id) };
        let claim =
            format!("{}.{}{issued}{id}", BASE64_URL_SAFE_NO_PAD.encode(&self.user), self.password_stamp);
        let mac = BASE64_URL_SAFE_NO_PAD.encode(secret.derive(&format!("session of {claim}")));
        format!("{SESSION_PREFIX}{claim}.{mac}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_prove_the_secret_the_user_and_the_password() {
        let secrets = |letters: &str| {
            let lines: Vec<_> = letters.chars().map(|letter| letter.to_string().repeat(32)).collect();
            ClusterSecrets::parse(&lines.join("\n")).expect("valid")
        };
        let session = |user: &str, stamp: &str| Session {
            issued_ms: None,
            id: 7,
            user: user.into(),
            password_stamp: stamp.into(),
        };
        let (mine, ada) = (secrets("a"), session("ada.l@example.com", "first"));
        let text = ada.sign(mine.current());
        assert_eq!(Session::verify(&text, &mine), Some(ada.clone()));
        assert_eq!(Session::verify(&text, &secrets("ba")), Some(ada.clone()), "while the secret is replaced");
        assert_eq!(Session::verify(&text, &secrets("b")), None);
        let (_, mac) = text.rsplit_once('.').expect("three parts");
        for other in
            [session("root", "first"), session(&ada.user, "second"), Session { id: 8, ..ada.clone() }]
        {
            let other = other.sign(mine.current());
            let (claim, _) = other.rsplit_once('.').expect("three parts");
            assert_eq!(Session::verify(&format!("{claim}.{mac}"), &mine), None);
        }
    }
}
