//! JSON of the settings of the cluster.

use serde::Serialize;
use vaultdb_actors::SettingStatus;
use vaultdb_kv::settings::{Origin, SettingValue};

#[derive(Serialize)]
pub(crate) struct SettingView<'a> {
    name: &'static str,
    value: String,
    origin: &'static str,
    differing_flags: Vec<FlagView<'a>>,
}

#[derive(Serialize)]
struct FlagView<'a> {
    node: &'a str,
    value: String,
}

impl<'a> SettingView<'a> {
    pub(crate) fn of(status: &'a SettingStatus, show: fn(&SettingValue) -> String) -> Self {
        let flags = status.differing_flags.iter().map(|(node, flag)| FlagView { node, value: show(flag) });
        let origin = match status.origin {
            None => "default",
            Some(Origin::Flag) => "flag",
            Some(Origin::Operator) => "operator",
        };
        Self {
            name: status.setting.name(),
            value: show(&status.value),
            origin,
            differing_flags: flags.collect(),
        }
    }
}
