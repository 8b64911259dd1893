//! Checks the linearizability of all operations on one key, while they happen.
//!
//! The database numbers all writes, which gives the order of operations: each one takes place at the revision that it wrote or read.
//! This order is linearizable if no operation precedes one that had ended before it began. Every value is written only once, so
//! values and revisions correspond.

use std::collections::BTreeMap;

use vaultdb_kv::Revision;

/// Of the write of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// It may take effect at any time.
    Open,
    Refused,
    Stored(Revision),
}

#[derive(Debug, Default)]
pub struct History {
    outcomes: BTreeMap<u64, Outcome>,
    values: BTreeMap<Revision, u64>,
    /// The newest revision in the results of ended operations: (time, revision).
    shown: Vec<(u64, Revision)>,
    /// Compare-and-set writes: (expected revision, new revision).
    swaps: Vec<(Revision, Revision)>,
}

impl History {
    /// The oldest revision that an operation may return if it begins at `ns`; 0: an absent key.
    pub fn newest_at(&self, ns: u64) -> Revision {
        let after = self.shown.partition_point(|(at, _)| *at <= ns);
        after.checked_sub(1).map_or(0, |last| self.shown[last].1)
    }

    pub fn begin_write(&mut self, value: u64) {
        self.outcomes.insert(value, Outcome::Open);
    }

    /// The database refused the write.
    ///
    /// # Errors
    /// If it took effect.
    pub fn refuse(&mut self, value: u64) -> Result<(), String> {
        match self.outcomes.insert(value, Outcome::Refused) {
            Some(Outcome::Stored(revision)) => {
                Err(format!("value {value} was refused, but is at revision {revision}"))
            }
            _ => Ok(()),
        }
    }

    /// A write was acknowledged. `newest`: the newest revision when it began. `expected`: the one that it replaced.
    ///
    /// # Errors
    /// If this is not linearizable.
    pub fn wrote(
        &mut self,
        now_ns: u64,
        value: u64,
        revision: Revision,
        newest: Revision,
        expected: Option<Revision>,
    ) -> Result<(), String> {
        let is_known = self.outcomes.get(&value) == Some(&Outcome::Stored(revision));
        if revision <= newest && !is_known {
            return Err(format!(
                "value {value} was written at revision {revision}, after revision {newest} was seen"
            ));
        }
        self.assign(value, revision)?;
        if let Some(expected) = expected {
            self.swaps.push((expected, revision));
        }
        self.check_swaps()?;
        self.show(now_ns, revision);
        Ok(())
    }

    /// A read ended. `oldest`: the oldest revision that it may return.
    ///
    /// # Errors
    /// If it returned an older one, or a value that was never written.
    pub fn read(
        &mut self,
        now_ns: u64,
        found: Option<(Revision, u64)>,
        oldest: Revision,
    ) -> Result<(), String> {
        let revision = found.map_or(0, |(revision, _)| revision);
        if revision < oldest {
            return Err(format!("stale: read revision {revision}, but revision {oldest} was seen before"));
        }
        if let Some((revision, value)) = found {
            self.assign(value, revision)?;
            self.check_swaps()?;
            self.show(now_ns, revision);
        }
        Ok(())
    }

    fn assign(&mut self, value: u64, revision: Revision) -> Result<(), String> {
        let other = self.values.insert(revision, value).filter(|other| *other != value);
        if let Some(other) = other {
            return Err(format!("revision {revision} is of value {other} and of value {value}"));
        }
        match self.outcomes.insert(value, Outcome::Stored(revision)) {
            None => Err(format!("value {value} was never written")),
            Some(Outcome::Refused) => {
                Err(format!("value {value} was refused, but is at revision {revision}"))
            }
            Some(Outcome::Stored(before)) if before != revision => {
                Err(format!("value {value} was written twice, at revisions {before} and {revision}"))
            }
            Some(Outcome::Open | Outcome::Stored(_)) => Ok(()),
        }
    }

    /// There must be no revision between the expected one of a write and its own.
    fn check_swaps(&self) -> Result<(), String> {
        for (expected, revision) in &self.swaps {
            if let Some((between, _)) = self.values.range(expected + 1..*revision).next() {
                return Err(format!(
                    "revision {revision} replaced revision {expected}, but {between} lies between"
                ));
            }
        }
        Ok(())
    }

    fn show(&mut self, now_ns: u64, revision: Revision) {
        if revision > self.shown.last().map_or(0, |(_, newest)| *newest) {
            self.shown.push((now_ns, revision));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(writes: &[(u64, Revision)]) -> History {
        let mut history = History::default();
        for (value, revision) in writes {
            history.begin_write(*value);
            history.wrote(revision * 10, *value, *revision, 0, None).expect("in order");
        }
        history
    }

    #[test]
    fn stale_and_invalid_reads_are_detected() {
        let mut history = history(&[(1, 1), (2, 5)]);
        assert_eq!((history.newest_at(9), history.newest_at(10), history.newest_at(50)), (0, 1, 5));
        assert!(history.read(60, Some((5, 2)), 5).is_ok());
        assert!(history.read(60, Some((1, 1)), 1).is_ok(), "it began before the second write ended");
        assert!(history.read(60, Some((1, 1)), 5).is_err());
        assert!(history.read(60, None, 1).is_err());
        assert!(history.read(60, Some((6, 7)), 5).is_err(), "nobody wrote 7");
    }

    /// A write with an unknown outcome may take effect later, but only once.
    #[test]
    fn effects_that_contradict_the_outcome_are_detected() {
        let mut history = history(&[(1, 1)]);
        (2..=4).for_each(|value| history.begin_write(value));
        assert!(history.refuse(2).is_ok());
        assert!(history.read(20, Some((2, 2)), 1).is_err(), "it was refused");
        assert!(history.read(30, Some((3, 3)), 1).is_ok(), "its outcome was open");
        assert!(history.read(40, Some((4, 3)), 1).is_err(), "twice");
        assert!(history.wrote(50, 4, 3, 1, None).is_err(), "another value has that revision");
        assert!(history.wrote(50, 4, 2, 3, None).is_err(), "it began after revision 3 was seen");
    }

    #[test]
    fn lost_updates_are_detected() {
        let mut history = history(&[(1, 1)]);
        (2..=3).for_each(|value| history.begin_write(value));
        assert!(history.wrote(50, 2, 5, 1, Some(1)).is_ok());
        assert!(history.read(60, Some((3, 3)), 0).is_err());
    }
}
