//! When a lease may end. All times are those of the true clock.

use std::collections::BTreeMap;

use vaultdb_kv::LeaseId;

#[derive(Default)]
struct Facts {
    promised_ns: u64,
    /// This is the promise to the write that has created the lease. It is void once clients have taken all its keys.
    written_until_ns: u64,
    is_written: bool,
    is_abandoned: bool,
    /// Whether a keepalive was sent, whatever its outcome.
    may_be_explicit: bool,
    is_renewed: bool,
    is_revoked: bool,
    ended_ns: Option<u64>,
}

#[derive(Default)]
pub struct LeaseRules(BTreeMap<LeaseId, Facts>);

impl LeaseRules {
    /// A client was told that the lease lives until then. The answer may arrive after its end.
    pub fn promised(&mut self, id: LeaseId, until_ns: u64) -> Result<(), String> {
        let facts = self.0.entry(id).or_default();
        facts.promised_ns = facts.promised_ns.max(until_ns);
        facts.check_promise(id)
    }

    /// A client is about to send a write that creates this lease.
    pub fn expect_write(&mut self, id: LeaseId) {
        self.0.entry(id).or_default().is_written = true;
    }

    /// A client is about to renew the lease of its write.
    pub fn expect_keepalive(&mut self, id: LeaseId) {
        self.0.entry(id).or_default().may_be_explicit = true;
    }

    /// The write that has created the lease was acknowledged.
    pub fn promised_to_writer(&mut self, id: LeaseId, until_ns: u64) -> Result<(), String> {
        let facts = self.0.entry(id).or_default();
        facts.written_until_ns = until_ns;
        facts.check_promise(id)
    }

    /// A client's write or delete has ended the lease.
    pub fn abandoned(&mut self, id: LeaseId) -> Result<(), String> {
        let facts = self.0.entry(id).or_default();
        facts.is_abandoned = true;
        facts.is_written.then_some(()).ok_or_else(|| format!("a granted lease ended with its keys: {id}"))
    }

    /// Whether the lease must end when its last key leaves it.
    pub fn needs_a_key(&self, id: LeaseId) -> bool {
        self.0.get(&id).is_some_and(|facts| facts.is_written && !facts.may_be_explicit)
    }

    /// Whether its client keeps sending keepalives to a majority of the nodes.
    pub fn set_renewed(&mut self, id: LeaseId, is_renewed: bool) {
        self.0.entry(id).or_default().is_renewed = is_renewed;
    }

    /// From now on it may end at any time.
    pub fn allow_end(&mut self, id: LeaseId) {
        self.0.entry(id).or_default().is_revoked = true;
    }

    /// The entry that ends it was committed.
    pub fn ended(&mut self, id: LeaseId, at_ns: u64) -> Result<(), String> {
        let facts = self.0.entry(id).or_default();
        facts.ended_ns = Some(at_ns);
        facts.check_promise(id)?;
        match facts.is_renewed && !facts.is_revoked {
            true => Err(format!(
                "a lease ended while its client kept renewing it: {id} at {} ms",
                at_ns / 1_000_000
            )),
            false => Ok(()),
        }
    }

    pub fn has_ended(&self, id: LeaseId) -> bool {
        self.0.get(&id).is_some_and(|facts| facts.ended_ns.is_some())
    }
}

impl Facts {
    fn check_promise(&self, id: LeaseId) -> Result<(), String> {
        let promised_ns = self.promised_ns.max(if self.is_abandoned { 0 } else { self.written_until_ns });
        match self.ended_ns.filter(|ended_ns| *ended_ns < promised_ns && !self.is_revoked) {
            Some(ended_ns) => Err(format!(
                "a lease ended before its TTL had passed: {id} at {} ms, promised until {} ms",
                ended_ns / 1_000_000,
                promised_ns / 1_000_000
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_ends_and_ends_of_renewed_leases_are_detected() {
        let mut rules = LeaseRules::default();
        let [early, late, renewed, revoked] = [1, 2, 3, 4].map(|id| LeaseId::new(id).expect("not 0"));
        for id in [early, late, renewed, revoked] {
            assert!(rules.promised(id, 10).is_ok());
        }
        assert!(rules.ended(early, 9).is_err());
        assert!(rules.ended(late, 10).is_ok());
        assert!(rules.promised(late, 11).is_err(), "a keepalive succeeds after the end");
        rules.set_renewed(renewed, true);
        assert!(rules.ended(renewed, 50).is_err());
        rules.allow_end(revoked);
        assert!(rules.ended(revoked, 1).is_ok());
    }
}
