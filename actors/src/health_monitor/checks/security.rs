//! Checks that no cluster secret can be guessed, that the operator's certificate is not about to expire, and that the keys for JWTs
//! can be used.
//!
//! None of these fails the node: all nodes would fail at once.

use std::time::Duration;

use vaultdb_kv::ClusterSecrets;
use vaultdb_tls::Expiry;

use super::check::{Check, Observation};
use crate::runtime::component::HealthState;

#[derive(Default)]
pub(super) struct Security {
    /// The concern about the secrets. It is computed once, because they do not change while the process runs.
    secret_concern: Option<Option<String>>,
}

impl Check for Security {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        if observed.secrets.is_none() && observed.jwt_concerns.is_none() {
            return None;
        }
        let secret =
            self.secret_concern.get_or_insert_with(|| observed.secrets.and_then(secret_concern)).clone();
        let certificate =
            observed.expiry.and_then(|expiry| certificate_concern(expiry, observed.clocks.wall));
        let key_files = observed.jwt_concerns.iter().flatten().cloned();
        Some(HealthState::of_reasons(secret.into_iter().chain(certificate).chain(key_files)))
    }
}

fn secret_concern(secrets: &ClusterSecrets) -> Option<String> {
    let (number, flaw) = secrets.guessable()?;
    let remedy = match number {
        1 => "put a random secret before it, and then remove it",
        _ => "remove it from the secret file once no node has it as its first secret",
    };
    Some(format!(
        "cluster secret number {number} is not random ({flaw}), and whoever guesses it is an admin: {remedy}. \
         See docs/operate/security.md, \"Replace a secret that is not random\""
    ))
}

fn certificate_concern(expiry: Expiry, now: Duration) -> Option<String> {
    let expires = if now > expiry.at { "expired" } else { "expires" };
    (now >= expiry.warn_from).then(|| {
        format!(
            "the certificate of --tls-cert, or one of its issuers, {expires} at {}: renew it",
            expiry.date()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_before_and_after_it_expires() {
        let day = |number: u64| Duration::from_secs(number * 24 * 60 * 60);
        let concern = |now| certificate_concern(Expiry { at: day(40), warn_from: day(30) }, day(now));
        assert_eq!(concern(29), None);
        assert!(concern(30).is_some_and(|reason| reason.contains("expires at 1970-02-10T00:00:00Z")));
        assert!(concern(41).is_some_and(|reason| reason.contains("expired at 1970-02-10T00:00:00Z")));
    }
}
