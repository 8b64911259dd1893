//! Joins full backups and segments to spans.
//!
//! Invariant: a revision counts as restorable only if a full backup and segments without a hole lead to it. Segments may overlap,
//! because a revision has the same changes in each.

use std::iter::from_fn;

use vaultdb_kv::{Revision, CLOCK_SKEW_MS_MAX};

use super::clock::Readings;
use crate::object::Object;

/// A revision, and a Unix time at which it was the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    pub revision: Revision,
    pub time_ms: u64,
}

/// Every revision from `first` to `last` can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub first: Point,
    pub last: Point,
}

/// Nothing between `after` and `before` can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub after: Point,
    /// The beginning of the next span. If the gap is open, the end of the newest segment.
    pub before: Point,
    /// No object has the changes from `after` up to this revision.
    pub missing_until: Revision,
    /// Segments follow, but no full backup: an object was lost, or the full backup that closes the gap was not finished.
    pub is_open: bool,
}

/// The objects that lead to a revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub revision: Revision,
    pub full: Object,
    /// In order. Skip the revisions of each that the objects before it had, and stop after `revision`.
    pub segments: Vec<Object>,
}

impl Plan {
    /// The size of its objects in the store.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().chain([&self.full]).map(|object| object.bytes).sum()
    }
}

/// Where a time is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Located {
    At(Revision),
    /// The revision is the one before the first change of `segment` that has a later time, but not below `at_least`.
    Within {
        segment: Object,
        at_least: Revision,
    },
}

impl Located {
    fn revision_max(self) -> Revision {
        match self {
            Self::At(revision) => revision,
            Self::Within { segment, .. } => segment.revision,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unrestorable {
    /// There is no full backup.
    Empty,
    /// Before this, the oldest point.
    TooOld(Point),
    /// After this, the newest point.
    TooNew(Point),
    InGap(Gap),
    /// The leader's clock was set back, so it may have been wrong. It tells about these revisions, which may be the same.
    Ambiguous([Revision; 2]),
}

#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// By revision, then time.
    fulls: Vec<Object>,
    /// By the revision at which they begin.
    segments: Vec<Object>,
}

/// An object of a span, with the times that it tells.
struct Link {
    object: Object,
    /// The revision before it.
    reached: Revision,
    first_ms: u64,
    last_ms: u64,
}

impl Catalog {
    pub fn new(objects: impl IntoIterator<Item = Object>) -> Self {
        let (mut fulls, mut segments): (Vec<_>, Vec<_>) = objects.into_iter().partition(Object::is_full);
        fulls.sort_unstable();
        segments.sort_unstable_by_key(|segment| (segment.beginning(), *segment));
        Self { fulls, segments }
    }

    /// The full backups, oldest first, and then the segments.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.fulls.iter().chain(&self.segments)
    }

    /// What remains if an object cannot be read.
    pub fn without(&self, lost: &Object) -> Self {
        Self::new(self.objects().filter(|object| *object != lost).copied())
    }

    /// Oldest first.
    pub fn spans(&self) -> Vec<Span> {
        let span = |links: Vec<Link>| {
            let point = |link: &Link| Point { revision: link.object.revision, time_ms: link.last_ms };
            Some(Span { first: point(links.first()?), last: point(links.last()?) })
        };
        self.chains().filter_map(span).collect()
    }

    /// The end of the last span. See [`Gap::is_open`] before you take it for the newest state.
    pub fn newest(&self) -> Option<Point> {
        self.spans().last().map(|span| span.last)
    }

    /// Oldest first. Only the last one can be open.
    pub fn gaps(&self) -> Vec<Gap> {
        let spans = self.spans();
        let end =
            self.segments.iter().max().map(|end| Point { revision: end.revision, time_ms: end.time_ms });
        let gap = |(index, span): (usize, &Span)| {
            let (after, next) = (span.last, spans.get(index + 1).map(|next| next.first));
            let before = next.or(end.filter(|end| end.revision > after.revision))?;
            let later = self.segments.partition_point(|segment| segment.beginning().0 <= after.revision);
            let resumed = self.segments.get(later).map_or(Revision::MAX, |segment| segment.beginning().0);
            Some(Gap { after, before, missing_until: resumed.min(before.revision), is_open: next.is_none() })
        };
        spans.iter().enumerate().filter_map(gap).collect()
    }

    /// Begins with the newest full backup that is not after the revision.
    ///
    /// # Errors
    /// [`Unrestorable`].
    pub fn plan(&self, revision: Revision) -> Result<Plan, Unrestorable> {
        let outside = || self.outside(|point| point.revision < revision);
        let full = *self.fulls.iter().rfind(|full| full.revision <= revision).ok_or_else(outside)?;
        let (mut chain, mut reached, mut segments) = (self.chain(full.revision), full.revision, Vec::new());
        while reached < revision {
            let segment = chain.next().ok_or_else(outside)?;
            reached = segment.revision;
            segments.push(segment);
        }
        Ok(Plan { revision, full, segments })
    }

    /// Finds the revision that was current at a Unix time, by the clocks of the leaders.
    ///
    /// # Errors
    /// [`Unrestorable`].
    pub fn locate(&self, time_ms: u64) -> Result<Located, Unrestorable> {
        let readings = Readings::of(self.objects());
        match self.by_clock(&readings, time_ms) {
            None => Err(self.outside(|point| point.time_ms < time_ms)),
            Some([first, last]) if first == last && !readings.cast_doubt_on(time_ms) => Ok(first),
            Some(both) => Err(Unrestorable::Ambiguous(both.map(Located::revision_max))),
        }
    }

    /// What a time that is [`Unrestorable::Ambiguous`] stands for if the clock was right before it fell, and if it was right after.
    pub(crate) fn candidates(&self, time_ms: u64) -> Option<[Located; 2]> {
        self.by_clock(&Readings::of(self.objects()), time_ms)
    }

    fn by_clock(&self, readings: &Readings, time_ms: u64) -> Option<[Located; 2]> {
        let (mut first, mut last) = (None, None);
        for links in self.chains() {
            for (index, link) in links.iter().enumerate().filter(|(_, link)| link.first_ms <= time_ms) {
                last = Some(match link.object {
                    segment if time_ms < segment.time_ms => {
                        Located::Within { segment, at_least: link.reached }
                    }
                    object => Located::At(object.revision),
                });
                // A revision stays current until the next change, unless the clock fell in between.
                let next_ms = links.get(index + 1).map(|next| next.first_ms).filter(|ms| *ms >= link.last_ms);
                if next_ms.map_or(time_ms <= link.last_ms, |ms| time_ms < ms) {
                    first = first.or(last);
                }
            }
        }
        let (first, last) = first.zip(last)?;
        // A full backup may be all that tells of a fall.
        let later = readings.last_until(time_ms).filter(|revision| *revision > last.revision_max());
        Some([first, later.filter(|_| readings.cast_doubt_on(time_ms)).map_or(last, Located::At)])
    }

    /// Explains why a target is in no span.
    fn outside(&self, is_before_target: impl Fn(Point) -> bool) -> Unrestorable {
        let spans = self.spans();
        let Some(oldest) = spans.first() else { return Unrestorable::Empty };
        match spans.iter().rposition(|span| is_before_target(span.last)) {
            None => Unrestorable::TooOld(oldest.first),
            Some(index) => match self.gaps().get(index) {
                Some(gap) => Unrestorable::InGap(*gap),
                None => Unrestorable::TooNew(spans[index].last),
            },
        }
    }

    /// The fewest segments that lead on from a revision, as far as there is no hole.
    pub(crate) fn chain(&self, mut reached: Revision) -> impl Iterator<Item = Object> + '_ {
        let mut rest = &self.segments[..];
        from_fn(move || {
            let begun;
            (begun, rest) = rest.split_at(rest.partition_point(|segment| segment.beginning().0 <= reached));
            let next = *begun.iter().max().filter(|segment| segment.revision > reached)?;
            reached = next.revision;
            Some(next)
        })
    }

    /// The objects of each span: a full backup, its chain, and a later full backup if that shows that nothing changed since.
    fn chains(&self) -> impl Iterator<Item = Vec<Link>> + '_ {
        let mut fulls = &self.fulls[..];
        from_fn(move || {
            let full = *fulls.first()?;
            let (mut reached, mut latest_ms) = (full.revision, full.time_ms);
            let mut links = vec![Link::after(full, reached, latest_ms)];
            for segment in self.chain(reached) {
                let link = Link::after(segment, reached, latest_ms);
                (reached, latest_ms) = (segment.revision, link.last_ms);
                links.push(link);
            }
            let within;
            (within, fulls) = fulls.split_at(fulls.partition_point(|full| full.revision <= reached));
            let idle = within.last().filter(|full| full.revision == reached && full.time_ms > latest_ms);
            links.extend(idle.map(|full| Link::after(*full, reached, latest_ms)));
            Some(links)
        })
    }
}

impl Link {
    /// `reached` and `latest_ms`: where the link before it ends.
    fn after(object: Object, reached: Revision, latest_ms: u64) -> Self {
        let (after, first_ms) = object.beginning();
        // Of an overlapping segment, only the last change is known to be new.
        let new_ms = if after < reached { object.time_ms } else { first_ms };
        let has_fallen = latest_ms.saturating_sub(new_ms) > CLOCK_SKEW_MS_MAX;
        let first_ms = if has_fallen { new_ms } else { first_ms.max(latest_ms) };
        Self { object, reached, first_ms, last_ms: object.time_ms.max(first_ms) }
    }
}
