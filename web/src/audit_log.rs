//! Which HTTP requests go into the audit log, and with which names.

use actix_web::http::StatusCode;
use actix_web::{HttpMessage, HttpRequest};
use vaultdb_edge::{audit_name, AuditEntry, AuditLog, Caller};
use vaultdb_kv::KeySet;

use crate::request::key_path::percent_decode;
use crate::route::{Flag, Route, Verb};

/// A request, which is recorded when this is dropped if it belongs into the log.
pub(crate) struct Audited<'a> {
    log: &'a AuditLog,
    http: &'a HttpRequest,
    route: Route,
    /// From the path, still encoded.
    name: &'a str,
    verb: Verb,
    /// Known once the request is authenticated.
    pub(crate) who: Option<Caller>,
    /// Whether the cluster has no security, so that nobody is known but everybody may change it.
    pub(crate) is_open: bool,
    status: Option<StatusCode>,
}

/// Names in the body of a request.
struct BodyNames(Vec<String>);

/// For handlers of requests whose path does not name what they are about.
pub(crate) fn note_names(http: &HttpRequest, names: Vec<String>) {
    http.extensions_mut().insert(BodyNames(names));
}

/// A key, or a prefix followed by `*`.
pub(crate) fn name_of_keys(keys: &KeySet) -> String {
    match keys {
        KeySet::One(key) => audit_name(key.as_bytes()),
        KeySet::Range(prefix) => format!("{}*", audit_name(&prefix.lower)),
    }
}

impl<'a> Audited<'a> {
    /// The route comes with the name in the path, as [`Route::find`] returns both.
    pub(crate) fn begin(
        log: &'a AuditLog,
        http: &'a HttpRequest,
        (route, name): (Route, &'a str),
        verb: Verb,
    ) -> Self {
        Self { log, http, route, name, verb, who: None, is_open: false, status: None }
    }

    /// Whether the request is recorded even if it is not refused.
    fn is_wanted(&self) -> bool {
        let Self { log, route, verb, .. } = *self;
        let audits_changes =
            route.has(Flag::AuditChanges) || (route.has(Flag::AuditWrites) && log.has_writes());
        route.has(Flag::Users)
            || (verb.is_change() && audits_changes)
            || (verb == Verb::Get && route.has(Flag::AuditDownloads))
    }

    pub(crate) fn end(mut self, status: StatusCode) {
        self.status = Some(status);
    }

    /// Names from the body, or the one in the path.
    fn names(&self) -> Vec<String> {
        if let Some(BodyNames(names)) = self.http.extensions_mut().remove() {
            return names;
        }
        if self.name.is_empty() {
            return Vec::new();
        }
        let name = percent_decode(self.name).unwrap_or_else(|_| self.name.to_owned().into());
        vec![audit_name(&name)]
    }
}

impl Drop for Audited<'_> {
    fn drop(&mut self) {
        let Self { log, route, verb, .. } = *self;
        let status = self.status.map(|status| status.as_u16());
        let is_admitted = self.is_open || self.who.as_ref().is_some_and(|caller| !caller.is_anonymous());
        log.record(status, self.is_wanted(), is_admitted, || AuditEntry {
            who: self.who.as_ref().and_then(Caller::audit_name),
            client: self.http.peer_addr(),
            method: verb.as_str(),
            route: route.pattern(),
            names: self.names(),
            status,
        });
    }
}
