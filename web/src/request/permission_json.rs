//! The body with which a permission is granted to a role, or revoked from it.

use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::{Map, Value};
use vaultdb_client::{Permission, Scope};
use vaultdb_kv::access::GrantWords;
use vaultdb_kv::users::{self, UserChange};

use crate::problem::{Code, Problem};

const WORDS: GrantWords = GrantWords { all: r#""all": true"#, literal: r#""literal": true"# };
/// No key is empty, so this is the first one.
const FIRST_KEY: &str = "\0";

#[derive(Deserialize)]
pub(crate) struct PermissionBody {
    #[serde(default)]
    monitor: bool,
    #[serde(default)]
    all: bool,
    #[serde(default)]
    literal: bool,
    /// These are the fields of a [`Permission`], which refuses unknown ones.
    #[serde(flatten)]
    fields: Map<String, Value>,
}

impl PermissionBody {
    pub(crate) fn grant(self, role: String) -> Result<UserChange, Problem> {
        if self.monitor {
            return self.set_monitor(role, true);
        }
        let is_literal = self.literal;
        let Permission { rights, scope } = self.decode()?;
        WORDS
            .check(scope.beginning(), is_literal)
            .map_err(|reason| Problem::parameter("key, prefix or start", reason))?;
        let (key, end) = scope.stored();
        Ok(UserChange::GrantPermission { role, permission: users::Permission { key, end, rights } })
    }

    /// Every permission can be revoked in the form in which its role shows it.
    pub(crate) fn revoke(self, role: String) -> Result<UserChange, Problem> {
        if self.monitor {
            return self.set_monitor(role, false);
        }
        let (key, end) = self.decode::<Scope>()?.stored();
        Ok(UserChange::RevokePermission { role, key, end })
    }

    fn set_monitor(self, role: String, is_granted: bool) -> Result<UserChange, Problem> {
        if self.all || !self.fields.is_empty() {
            return Err(Problem::parameter("monitor", "it has neither rights nor keys, so send it alone"));
        }
        Ok(UserChange::SetMonitor { role, is_granted })
    }

    fn decode<T: DeserializeOwned>(mut self) -> Result<T, Problem> {
        if self.all && self.fields.insert("start".into(), FIRST_KEY.into()).is_some() {
            return Err(Problem::parameter("all", "it cannot be combined with a start"));
        }
        serde_json::from_value(self.fields.into())
            .map_err(|error| Problem::new(Code::InvalidJson, error.to_string()))
    }
}
