//! Who sends a request, and what they may do.

use vaultdb_kv::{KeyBounds, LeaseChoice, LeaseId, LeaseTerms, ListQuery, Need, Principal, Ttl};

use crate::problem::{Code, Problem};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Anybody, in a cluster without security.
    Trusted,
    /// Without a valid token, or on a route that needs none.
    Anonymous,
    Known(Principal),
}

impl Caller {
    pub(crate) fn principal(&self) -> Option<&Principal> {
        match self {
            Caller::Trusted | Caller::Anonymous => None,
            Caller::Known(principal) => Some(principal),
        }
    }

    /// # Errors
    /// 403 `forbidden` that names the missing grant, 401 `unauthenticated` without a token.
    pub(crate) fn check(&self, need: &Need<'_>) -> Result<(), Problem> {
        match self {
            Caller::Trusted => Ok(()),
            Caller::Known(principal) if principal.allows(need) => Ok(()),
            Caller::Known(_) => {
                Err(Problem::new(Code::Forbidden, format!("the token has no grant for {need}")))
            }
            Caller::Anonymous => Err(Problem::new(Code::Unauthenticated, "this request needs a token")),
        }
    }

    pub(crate) fn new_lease(&self, ttl: Ttl) -> LeaseTerms {
        LeaseTerms { id: LeaseId::random(), ttl, owner: self.principal().and_then(Principal::token_name) }
    }

    /// # Errors
    /// 400 `invalid_parameter` if both are given.
    pub(crate) fn choose_lease(
        &self,
        id: Option<LeaseId>,
        ttl: Option<Ttl>,
    ) -> Result<Option<LeaseChoice>, Problem> {
        match (id, ttl) {
            (Some(_), Some(_)) => Err(Problem::parameter("ttl", "cannot be combined with lease")),
            (None, Some(ttl)) => Ok(Some(LeaseChoice::New(self.new_lease(ttl)))),
            (id, None) => Ok(id.map(LeaseChoice::Existing)),
        }
    }

    /// Whether all keys of the listing may be read. Anybody may read an empty range.
    ///
    /// # Errors
    /// As [`Caller::check`].
    pub(crate) fn check_listing(&self, query: &ListQuery) -> Result<(), Problem> {
        let bounds: Option<KeyBounds> = query.bounds(None);
        bounds.map_or(Ok(()), |bounds| self.check(&Need::ReadRange(&bounds)))
    }
}
