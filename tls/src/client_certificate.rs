//! The certificate that a client has shown for one connection.
//!
//! Invariant: it is judged by the time and the authorities of each request, not by those of the handshake.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;

use crate::client_authorities::{ClientAuthorities, Holder};
use crate::client_trust::ClientTrust;
use crate::fields::Fields;
use crate::unusable::Unusable;

pub struct ClientCertificate {
    trust: Arc<ClientTrust>,
    chain: Vec<CertificateDer<'static>>,
    is_proven: bool,
    verdict: RefCell<Option<Verdict>>,
}

/// Verifying takes longer than most requests, so it is repeated only when the result may change.
struct Verdict {
    holder: Result<Holder, Unusable>,
    authorities: Arc<ClientAuthorities>,
    /// Unix seconds in which no certificate of the chain or of an authority begins or ends.
    seconds: Range<u64>,
}

impl ClientCertificate {
    /// `is_proven`: the client has signed the handshake with the key of the first certificate.
    pub fn new(trust: Arc<ClientTrust>, chain: Vec<CertificateDer<'static>>, is_proven: bool) -> Self {
        Self { trust, chain, is_proven, verdict: RefCell::default() }
    }

    /// # Errors
    /// [`Unusable`].
    pub fn holder(&self, now_ms: u64) -> Result<Holder, Unusable> {
        let (authorities, second) = (self.trust.current(), now_ms / 1_000);
        let mut verdict = self.verdict.borrow_mut();
        verdict
            .take_if(|last| !Arc::ptr_eq(&last.authorities, &authorities) || !last.seconds.contains(&second));
        verdict.get_or_insert_with(|| self.judge(authorities, second)).holder.clone()
    }

    fn judge(&self, authorities: Arc<ClientAuthorities>, second: u64) -> Verdict {
        let holder = authorities.verify(&self.chain, Duration::from_secs(second));
        let holder = holder.and_then(|holder| self.is_proven.then_some(holder).ok_or(Unusable::Unproven));
        let fields = self.chain.iter().filter_map(|certificate| Fields::of(certificate).ok());
        let changes =
            fields.flat_map(|fields| fields.changes()).chain(authorities.foreign.changes.iter().copied());
        let seconds = changes.fold(0..u64::MAX, |seconds, change| match change <= second {
            true => seconds.start.max(change)..seconds.end,
            false => seconds.start..seconds.end.min(change),
        });
        Verdict { holder, authorities, seconds }
    }
}
