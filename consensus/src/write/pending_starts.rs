//! Knows whether this leader has proposed to follow another cluster, and has not applied that yet. Later writes may be refused.

use std::sync::Arc;

use vaultdb_kv::Command;

use crate::log_entry::SharedCommand;

#[derive(Default)]
pub struct PendingStarts(Arc<()>);

impl PendingStarts {
    /// If the batch has a start, that is pending until the result is dropped.
    pub fn note(&self, batch: &[SharedCommand]) -> Option<impl Send + use<>> {
        let is_start = |command: &SharedCommand| matches!(&*command.inner, Command::Follow(follow) if follow.step.is_start());
        batch.iter().any(is_start).then(|| self.0.clone())
    }

    pub fn any(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
