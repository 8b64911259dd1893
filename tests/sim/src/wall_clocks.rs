//! Remembers when the wall clocks of the nodes were wrong.

use std::collections::BTreeSet;

#[derive(Default)]
pub struct WallClocks {
    wrong: BTreeSet<usize>,
    changed_ns: u64,
}

impl WallClocks {
    pub fn set(&mut self, node: usize, ahead_ms: i64, now_ns: u64) {
        match ahead_ms {
            0 => self.wrong.remove(&node),
            _ => self.wrong.insert(node),
        };
        self.changed_ns = now_ns;
    }

    /// Since when all clocks have been right. `None` while one is wrong.
    pub fn right_since_ns(&self) -> Option<u64> {
        self.wrong.is_empty().then_some(self.changed_ns)
    }
}
