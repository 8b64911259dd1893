//! Removes what only operators may see from the status and from the cluster view.
//!
//! The problems of following and of the backup may name a key, or quote what the source or the archive has answered. The settings name
//! the archive, and a slow request names its keys.

use serde_json::Value;
use vaultdb_actors::NodeStatus;

const REVEALING_COMPONENTS: [&str; 3] = ["follow", "backup", "settings"];
const HIDDEN: &str = "the reason is shown only to tokens with the grant operator";

pub(crate) fn redact_status(status: &mut NodeStatus) {
    status.settings.clear();
    let components = status.health.components.iter_mut();
    let reasons =
        components.filter(|part| REVEALING_COMPONENTS.contains(&&*part.name)).map(|part| &mut part.reason);
    let of_backup = status.backup.iter_mut().map(|backup| &mut backup.problem);
    for problem in reasons.chain(of_backup).chain([&mut status.follow.problem]).flatten() {
        *problem = HIDDEN.into();
    }
}

/// Works on JSON, because the cluster view passes the reports of the members on unread.
pub(crate) fn redact_cluster_view(view: &mut Value) {
    for member in items(view, "/nodes") {
        for name in ["status", "last_status"] {
            member.get_mut(name).into_iter().for_each(redact_reported_status);
        }
        for event in items(member, "/events").filter(|event| is_revealing(&event["component"])) {
            replace(event, "/detail", HIDDEN);
        }
        for request in items(member, "/resources/slow_requests") {
            replace(request, "/keys", "");
        }
    }
}

fn redact_reported_status(status: &mut Value) {
    if let Some(fields) = status.as_object_mut() {
        fields.remove("settings");
    }
    replace(status, "/follow/problem", HIDDEN);
    replace(status, "/backup/problem", HIDDEN);
    for component in items(status, "/health/components").filter(|component| is_revealing(&component["name"]))
    {
        replace(component, "/reason", HIDDEN);
    }
}

fn is_revealing(component: &Value) -> bool {
    REVEALING_COMPONENTS.iter().any(|name| component == name)
}

fn items<'a>(parent: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> {
    parent.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Replaces a text, unless it is missing or empty.
fn replace(parent: &mut Value, pointer: &str, shown: &str) {
    match parent.pointer_mut(pointer) {
        Some(Value::String(text)) if !text.is_empty() => *text = shown.into(),
        _ => {}
    }
}
