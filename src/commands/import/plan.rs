//! Finds what an import changes, by comparing its input with the keys of the cluster.
//!
//! Invariant: a plan has the keys of one revision. It deletes only keys with the pruned prefix, and none that has a lease.

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use serde::Serialize;
use vaultdb_client::{Cluster, KeyDiff, Txn};
use vaultdb_kv::{KeyBounds, Revision};

use super::origins::InputFile;
use super::wanted::Wanted;
use crate::commands::data::diff_output::Effect;
use crate::commands::output::count_keys;
use crate::commands::prefix::unless_refused;
use crate::commands::saved::{SortedKeys, Spool};
use crate::failure::Failure;

/// Each response may hold a value of the largest size.
const READS_IN_FLIGHT_MAX: usize = 16;
/// Up to this many keys are read one by one. For more, a listing is faster.
const SINGLE_READS_MAX: u64 = 128;
/// A listing is given up if it has more than this many keys for each key of the input.
const LISTED_PER_KEY_MAX: u64 = 10;

pub struct Plan<'a> {
    pub wanted: Wanted,
    current: SortedKeys,
    pub pruned_prefix: Option<&'a [u8]>,
    pub counts: Counts,
    /// All changed keys begin with this.
    pub common_prefix: Bytes,
    /// Warnings that the input may be the result of a failed step.
    pub doubts: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Counts {
    pub new: u64,
    pub changed: u64,
    pub equal: u64,
    pub deleted: u64,
}

impl Counts {
    pub fn changes(self) -> u64 {
        self.new + self.changed + self.deleted
    }

    fn add(&mut self, change: &KeyDiff) {
        match Effect::of(change) {
            Effect::New => self.new += 1,
            Effect::Changed => self.changed += 1,
            Effect::Deleted => self.deleted += 1,
        }
    }

    /// Counts as equal those of an input's `keys` that are neither new nor changed.
    fn with_equal_among(self, keys: u64) -> Self {
        Self { equal: keys - self.new - self.changed, ..self }
    }

    /// Returns a warning if most keys would be pruned, and the input could be an error response. Settings may have a key such as
    /// `status`, too, so its name alone raises no doubt.
    fn doubt(self, error_sign: Option<&str>) -> Option<String> {
        let Self { new, changed, equal, deleted } = self;
        let kept = changed + equal;
        if deleted <= kept {
            return None;
        }
        if kept == 0 && deleted > new {
            return Some(format!(
                "the input has none of the {deleted} existing keys, so --prune would delete them all"
            ));
        }
        Some(format!(
            "{}, the input could be an error response, and --prune would delete {deleted} of {} keys",
            error_sign?,
            deleted + kept
        ))
    }
}

/// A number of keys in ascending order, and the prefix that they share.
#[derive(Default)]
struct Extent {
    keys: u64,
    prefix: Bytes,
}

impl Extent {
    fn add(&mut self, key: &Bytes) {
        let shared = self.prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
        self.prefix = if self.keys == 0 { key.clone() } else { self.prefix.slice(..shared) };
        self.keys += 1;
    }
}

impl<'a> Plan<'a> {
    pub async fn new(
        cluster: &Cluster,
        wanted: Wanted,
        pruned_prefix: Option<&'a [u8]>,
    ) -> Result<Self, Failure> {
        let mut input = Extent::default();
        let mut has_pruned_prefix = false;
        for entry in wanted.keys.entries()? {
            let (key, _) = entry?;
            input.add(&key);
            has_pruned_prefix |= pruned_prefix.is_some_and(|prefix| key.starts_with(prefix));
        }
        // An empty or a wrong file must not delete everything.
        if pruned_prefix.is_some() && !has_pruned_prefix {
            return Err(Failure::Other(
                "the input has no key with the prefix of --prune. To delete all such keys, use `vaultdb del --prefix`".into(),
            ));
        }
        let current = read_current(cluster, &wanted.keys, &input, pruned_prefix).await?;
        let mut plan = Self {
            wanted,
            current,
            pruned_prefix,
            counts: Counts::default(),
            common_prefix: Bytes::new(),
            doubts: Vec::new(),
        };
        let (mut counts, mut changed) = (Counts::default(), Extent::default());
        let mut counts_by_file = vec![Counts::default(); plan.wanted.origins.files().len()];
        for change in plan.changes()? {
            let change = change?;
            changed.add(&change.key);
            counts.add(&change);
            for file in plan.wanted.origins.causes_of(&change) {
                counts_by_file[file].add(&change);
            }
        }
        plan.counts = counts.with_equal_among(input.keys);
        plan.common_prefix = changed.prefix;
        plan.doubts.extend(plan.counts.doubt(plan.wanted.error_sign.as_deref()));
        for (file, counts) in plan.wanted.origins.files().iter().zip(counts_by_file) {
            plan.doubts.extend(check_file(file, counts)?);
        }
        Ok(plan)
    }

    pub fn revision(&self) -> Revision {
        self.current.revision
    }

    /// Returns the changes in the order of their keys. Keys with a lease belong to running programs, so they are not deleted.
    pub fn changes(&self) -> Result<impl Iterator<Item = Result<KeyDiff, Failure>> + use<'a>, Failure> {
        let pruned_prefix = self.pruned_prefix;
        let is_planned = move |change: &KeyDiff| {
            change.after.is_some()
                || !change.is_leased() && pruned_prefix.is_some_and(|prefix| change.key.starts_with(prefix))
        };
        Ok(self
            .current
            .changes_to(&self.wanted.keys)?
            .filter(move |change| change.as_ref().map_or(true, is_planned)))
    }
}

/// Judges a file of a directory like an input of its own: an empty one is refused, and a doubtful one gets a warning.
fn check_file(file: &InputFile, counts: Counts) -> Result<Option<String>, Failure> {
    let path = file.path.display();
    if file.keys == 0 && counts.deleted > 0 {
        let lost = count_keys(counts.deleted);
        return Err(Failure::Other(format!(
            "{path} is empty, and --prune would delete {lost} in its folder. If you mean that, delete the empty file"
        )));
    }
    let doubt = counts.with_equal_among(file.keys).doubt(file.error_sign.as_deref());
    Ok(doubt.map(|doubt| format!("{path}: {doubt}")))
}

/// Reads all keys with the pruned prefix, and all keys of the input. The result may have further keys.
async fn read_current(
    cluster: &Cluster,
    wanted: &SortedKeys,
    input: &Extent,
    pruned_prefix: Option<&[u8]>,
) -> Result<SortedKeys, Failure> {
    let (prefix, listing, keys_max) = match pruned_prefix {
        Some(prefix) => (prefix, Some(cluster.list(prefix).await?), u64::MAX),
        None if input.keys <= SINGLE_READS_MAX => (&[][..], None, 0),
        // The caller may have the right to each key of the input, but not to their prefix.
        None => (
            &input.prefix[..],
            unless_refused(cluster.list(&input.prefix).await)?,
            input.keys * LISTED_PER_KEY_MAX,
        ),
    };
    let mut spool = Spool::new(&KeyBounds::default());
    let (revision, is_listed) = match listing {
        Some(listing) => (listing.revision(), spool.add_listing(listing, 0, keys_max).await?),
        None => (cluster.txn(&Txn::default()).await?.revision, false),
    };
    let past = cluster.at(revision);
    let is_read = |key: &Bytes| is_listed && key.starts_with(prefix);
    let unread = wanted.entries()?.filter(|entry| !entry.as_ref().is_ok_and(|(key, _)| is_read(key)));
    let read = async |entry: Result<(Bytes, _), Failure>| {
        let (key, _) = entry?;
        Ok::<_, Failure>((past.get(&key).await?, key))
    };
    let mut states = stream::iter(unread).map(read).buffer_unordered(READS_IN_FLIGHT_MAX);
    while let Some((state, key)) = states.next().await.transpose()? {
        spool.set(&key, state)?;
    }
    spool.finish(revision)
}
