//! Checks that the cluster follows the flags of this node. Otherwise its operator believes in a value that has no effect.

use vaultdb_kv::settings::{Origin, Setting};

use super::check::{Check, Observation};
use crate::runtime::component::HealthState;

pub(super) struct Flags;

impl Check for Flags {
    fn check(&mut self, observed: &Observation<'_>) -> Option<HealthState> {
        let (replica, status) = observed.replica.filter(|_| observed.has_flags)?;
        let (settings, me) = (replica.settings(), &status.node.name);
        let difference = |setting: Setting| {
            let (name, flag, (value, origin)) =
                (setting.name(), settings.flag_of(me, setting)?, settings.get(setting)?);
            let fix = match origin {
                Origin::Flag => {
                    format!("correct it, start all members with it, or run `vaultdb config set {name}`")
                }
                Origin::Operator => format!("remove it, or run `vaultdb config reset {name}`"),
            };
            (flag != value).then(|| {
                format!(
                    "{me} was started with {name} = {}, but the cluster uses {}: {fix}",
                    flag.brief(),
                    value.brief()
                )
            })
        };
        let differences: Vec<String> = Setting::ALL.into_iter().filter_map(difference).collect();
        Some(if differences.is_empty() {
            HealthState::healthy()
        } else {
            HealthState::degraded(differences.join("; "))
        })
    }
}
