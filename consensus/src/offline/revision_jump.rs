//! How many revisions a restored or recovered cluster skips, so that it repeats none of any earlier cluster (ADR 24).

use vaultdb_kv::{revision_clock, Revision};

use super::error::OfflineError;

/// Leaves 2^48 writes until 2^53, from where on JSON in a browser confuses whole numbers.
const START_MAX: Revision = (1 << 53) - (1 << 48);
/// For data that an earlier release has taken beyond that. No number of writes can overflow from here.
const LEGACY_START_MAX: Revision = 1 << 62;
/// How far this machine's clock may be behind the one that the data has seen.
const CLOCK_BEHIND_MS_MAX: u64 = 60_000;

/// The state that a new cluster continues.
#[derive(Debug, Clone, Copy)]
pub struct OldState {
    pub revision: Revision,
    /// A Unix time that has passed, by a clock of the old cluster.
    pub time_ms: u64,
}

/// `bump` is the operator's choice, which replaces the clock.
///
/// # Errors
/// [`OfflineError::Refused`].
pub fn revision_jump(old: OldState, bump: Option<u64>, now_ms: u64) -> Result<u64, OfflineError> {
    let jump = bump.map_or_else(|| jump_to_clock(old, now_ms), Ok)?;
    let start = old.revision.saturating_add(jump);
    let start_max = if old.revision < START_MAX { START_MAX } else { LEGACY_START_MAX };
    match start <= start_max {
        true => Ok(jump),
        false => Err(OfflineError::Refused(format!(
            "revision {start} is too high, the limit is {start_max}: {}",
            if bump.is_some() { "use a smaller --bump-revision" } else { "set this machine's clock" }
        ))),
    }
}

fn jump_to_clock(old: OldState, now_ms: u64) -> Result<u64, OfflineError> {
    let start = revision_clock::at(old.revision, now_ms);
    if start <= old.revision {
        return Err(OfflineError::Refused(format!(
            "the data is at revision {}, but this machine's clock gives only {start}: set the clock, or pass \
             --bump-revision N to skip more revisions than any cluster has used since",
            old.revision
        )));
    }
    let jump = start - old.revision;
    match old.time_ms.saturating_sub(now_ms) {
        ..=CLOCK_BEHIND_MS_MAX => Ok(jump),
        behind_ms => Err(OfflineError::Refused(format!(
            "this machine's clock is {} s behind the time in the data, so revisions could repeat: set the clock or, if it \
             is right, pass --bump-revision {jump}",
            behind_ms / 1_000
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const NOW: Revision = 3_277_440_000_000;

    fn start(revision: Revision, bump: Option<u64>, now_ms: u64) -> Result<Revision, String> {
        let jump = revision_jump(OldState { revision, time_ms: NOW_MS }, bump, now_ms);
        jump.map(|jump| revision + jump).map_err(|error| error.to_string())
    }

    #[test]
    fn the_start_depends_only_on_the_clock() {
        for revision in [0, 7, 1_000_000_007, NOW - 1] {
            assert_eq!(start(revision, None, NOW_MS), Ok(NOW));
            assert_eq!(start(revision, None, NOW_MS + 1), Ok(NOW + 100));
        }
        assert_eq!(start(7, None, NOW_MS - CLOCK_BEHIND_MS_MAX), Ok(NOW - 6_000_000));
        assert_eq!(start(NOW_MS * 1_000 - 1, None, NOW_MS), Ok(NOW_MS * 1_000));
    }

    #[test]
    fn a_bump_replaces_the_clock() {
        for revision in [7, NOW + 7, 1 << 53] {
            assert_eq!(start(revision, Some(5), 0), Ok(revision + 5));
        }
    }

    #[test]
    fn starts_that_could_repeat_revisions_or_reach_2_to_the_53_are_refused() {
        for (revision, bump, now_ms, reason) in [
            (NOW, None, NOW_MS, "gives only"),
            (7, None, NOW_MS - 61_000, "61 s behind"),
            (NOW_MS * 1_000, None, 5 * NOW_MS, "set this machine's clock"),
            (7, Some(START_MAX), NOW_MS, "smaller --bump-revision"),
            (1 << 62, Some(1), NOW_MS, "smaller --bump-revision"),
        ] {
            let refused = start(revision, bump, now_ms).expect_err(reason);
            assert!(refused.contains(reason), "{refused}");
        }
    }
}
