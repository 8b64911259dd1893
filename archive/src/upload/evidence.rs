//! Tells from the name of an object whether it has this cluster's history, or one from before its disks were set back or copied.

use std::time::Instant;

use vaultdb_kv::{Consistency, CLOCK_SKEW_MS_MAX};

use super::target::{Setback, Target, READ_TIMEOUT};
use crate::object::Object;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Foreign,
    /// No segment may continue it.
    Unknown,
    Own,
}

/// One for each object.
pub(super) async fn judge(target: &Target, objects: Vec<Object>) -> Result<Vec<Verdict>, Setback> {
    let Some(highest) = objects.iter().map(|object| object.revision).max() else { return Ok(Vec::new()) };
    if highest > target.worker.revision() {
        // The objects were listed before this, so their revisions are committed if they are this cluster's.
        let deadline = Instant::now() + READ_TIMEOUT;
        target.worker.local_read_barrier(Consistency::Linearizable.into(), deadline).await?;
    }
    let verdicts = target.history(move |history| {
        let judge = |object: &Object| match object.revision > history.span().current {
            true => Ok(Verdict::Foreign),
            false => history.mark(object.revision).map(|own| compare(object, own)),
        };
        objects.iter().map(judge).collect()
    });
    Ok(verdicts.await?)
}

/// `own`: the mark that the object's revision has in this cluster, unless it is compacted.
fn compare(object: &Object, own: Option<u64>) -> Verdict {
    match (own, object.mark()) {
        (None, _) => Verdict::Unknown,
        // The name of a segment then has the time of an earlier revision, or of its upload.
        (Some(0), _) if !object.is_full() => Verdict::Unknown,
        (Some(own), Some(named)) if own == named => Verdict::Own,
        (Some(_), Some(_)) => Verdict::Foreign,
        // Of a full backup without a mark, only the time can tell: it cannot have begun before its revision.
        (Some(own), None) if own > object.time_ms.saturating_add(CLOCK_SKEW_MS_MAX) => Verdict::Unknown,
        (Some(_), None) => Verdict::Own,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::*;
    use super::*;
    use crate::object::tests::{full, segment};
    use crate::object::Kind;

    #[test]
    fn only_an_equal_mark_proves_an_object_that_has_one() {
        let marked = |mark| Object { kind: Kind::Full { mark: Some(mark) }, ..full(5, 9_000) };
        for (object, expected) in [
            (segment([1, 5], [10, 500]), [Unknown, Unknown, Own, Foreign]),
            (marked(500), [Unknown, Foreign, Own, Foreign]),
            (marked(0), [Unknown, Own, Foreign, Foreign]),
            (full(5, 9_000), [Unknown, Own, Own, Unknown]),
        ] {
            assert_eq!(
                [None, Some(0), Some(500), Some(20_000)].map(|own| compare(&object, own)),
                expected,
                "{object}"
            );
        }
    }
}
