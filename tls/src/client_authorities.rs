//! Decides whose a client certificate is, by the authorities that a node trusts at one moment.
//!
//! Invariant: only the cluster's authority for clients can name a token, and its authority for nodes names nobody.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::DistinguishedName;
use vaultdb_kv::access::TokenHash;
use vaultdb_kv::text::hex;

use crate::authorities::{Authorities, Purpose};
use crate::fields::Fields;
use crate::unusable::{Unusable, NAME_BYTES_MAX};

/// Whom a valid certificate stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// The cluster has issued it for the token with this hash.
    Token(TokenHash),
    /// An authority of the operator has issued it for this common name, which may be empty.
    Name(Arc<str>),
}

#[derive(Debug)]
pub struct ClientAuthorities {
    /// One for each cluster secret.
    pub own: Authorities,
    /// Those of `--tls-client-ca`.
    pub foreign: Authorities,
}

impl ClientAuthorities {
    pub fn names(&self) -> Vec<DistinguishedName> {
        [self.own.store.subjects(), self.foreign.store.subjects()].concat()
    }

    /// `chain` begins with the client's own certificate. `now` is the time since the Unix epoch.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: Duration) -> Result<Holder, Unusable> {
        let (first, issuers) = chain.split_first().ok_or(Unusable::OtherAuthority)?;
        let fields = Fields::of(first)?;
        if self.own.verify(first, &[], Purpose::Client, now).is_ok() {
            return fields
                .organizational_unit()
                .as_deref()
                .and_then(hash_of_unit)
                .map(Holder::Token)
                .ok_or(Unusable::Name);
        }
        self.foreign.verify(first, issuers, Purpose::Client, now)?;
        let name = fields.common_name().filter(|name| name.len() <= NAME_BYTES_MAX);
        name.map(|name| Holder::Name(name.into())).ok_or(Unusable::Name)
    }
}

/// The organizational unit by which a certificate names its token: 64 characters, which is the most that a unit may have.
pub fn unit_of_hash(hash: &TokenHash) -> String {
    hex(hash)
}

fn hash_of_unit(unit: &str) -> Option<TokenHash> {
    let bytes = (0..unit.len()).step_by(2).map(|at| u8::from_str_radix(unit.get(at..at + 2)?, 16).ok());
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}
