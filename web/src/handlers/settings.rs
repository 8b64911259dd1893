//! The settings of the cluster: `/v1/config`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use actix_web::dev::Payload;
use vaultdb_actors::settings;
use vaultdb_kv::settings::{Setting, SettingValue};

use crate::audit_log::note_names;
use crate::handlers::admin_request::AdminRequest;
use crate::problem::{Code, Problem};
use crate::request::json::parse;
use crate::response::reply::Reply;
use crate::response::status_json::{SettingView, SettingsView};
use crate::worker::{Call, Worker};

/// `GET /v1/config`
pub(crate) async fn list(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (revision, consistency) = call.read_barrier(worker).await?;
    Ok(reply(worker).at(revision).of_read(consistency))
}

/// `POST /v1/config`
pub(crate) async fn change(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let request = AdminRequest::read(worker, &call, payload).await?;
    // The archive is what remains after a stranger has deleted the keys, and nodes write to it with their own rights.
    let (peer, own) = (call.http.peer_addr(), worker.shared.own_address);
    let has_certificate = worker.shared.options.tls.is_some() && worker.shared.edge.certificates.is_some();
    if call.caller.is_unchecked()
        && !has_certificate
        && !peer.is_some_and(|peer| is_same_machine(peer.ip(), own.ip()))
    {
        let detail =
            "this cluster has no security, so its settings can be changed only from the machine of the node";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    let invalid = |detail: String| Problem::new(Code::InvalidParameter, detail);
    let (mut values, mut names) = (BTreeMap::new(), Vec::new());
    for (name, text) in parse::<BTreeMap<String, Option<String>>>(&request.body)? {
        let setting = Setting::named(&name).map_err(|names| invalid(format!("unknown setting: {names}")))?;
        let value =
            text.map(|text| settings::parse(&worker.node, setting, &text)).transpose().map_err(invalid)?;
        // Only a valid value is sure to be no secret.
        names.push(value.as_ref().map_or_else(|| name.clone(), |value| format!("{name}={}", value.brief())));
        values.insert(setting, value);
    }
    if values.is_empty() {
        return Err(invalid("the body names no setting".into()));
    }
    note_names(call.http, names);
    let revision = settings::change(&call.writer(worker), values, request.deadline).await?;
    Ok(reply(worker).at(revision))
}

fn is_same_machine(peer: IpAddr, own: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || peer == own
}

fn reply(worker: &Worker) -> Reply {
    let known = settings::known(&worker.node);
    let settings = known.iter().map(|status| SettingView::of(status, SettingValue::to_string)).collect();
    Reply::json(&SettingsView { settings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_the_own_address_are_the_same_machine() {
        for (peer, own, expected) in [
            ("127.0.0.1", "0.0.0.0", true),
            ("::ffff:127.0.0.1", "::", true),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.2", "192.0.2.1", false),
            ("192.0.2.2", "0.0.0.0", false),
        ] {
            let address = |text: &str| text.parse().expect("an address");
            assert_eq!(is_same_machine(address(peer), address(own)), expected, "{peer} at {own}");
        }
    }
}
