//! The union of many sets of keys, in which a key is found in logarithmic time.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use crate::key_set::{KeyBounds, KeySet};

/// Maps the beginning of each range to its end. The ranges do not overlap.
#[derive(Debug, Default)]
pub struct KeyUnion(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl KeyUnion {
    pub fn contains(&self, key: &[u8]) -> bool {
        let last = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back();
        last.is_some_and(|(_, end)| end.as_deref().is_none_or(|end| key < end))
    }

    pub(crate) fn into_ranges(self) -> impl Iterator<Item = KeyBounds> {
        self.0.into_iter().map(|(lower, upper)| KeyBounds { lower, upper })
    }

    pub fn add(&mut self, keys: &KeySet) {
        let KeyBounds { mut lower, mut upper } = match keys {
            KeySet::One(key) => KeyBounds::only(key.as_bytes()),
            KeySet::Range(bounds) if bounds.is_empty() => return,
            KeySet::Range(bounds) => bounds.clone(),
        };
        loop {
            let last = self
                .0
                .range::<[u8], _>((Unbounded, upper.as_deref().map_or(Unbounded, Included)))
                .next_back();
            let touching = last.filter(|(_, end)| end.as_ref().is_none_or(|end| *end >= lower));
            let Some(start) = touching.map(|(start, _)| start.clone()) else { break };
            upper = self.0.remove(&start).flatten().zip(upper).map(|(end, upper)| end.max(upper));
            lower = lower.min(start);
        }
        self.0.insert(lower, upper);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_union_of_any_three_ranges_has_exactly_their_keys() {
        let range =
            |lower: u8, upper: u8| KeyBounds { lower: vec![lower], upper: (upper < 5).then(|| vec![upper]) };
        let ranges = Vec::from_iter((0..30).map(|number| KeySet::Range(range(number / 6, number % 6))));
        for number in 0..30 * 30 * 30 {
            let sets = [number % 30, number / 30 % 30, number / 900].map(|index| &ranges[index]);
            let mut union = KeyUnion::default();
            sets.iter().for_each(|keys| union.add(keys));
            for key in 0..6 {
                assert_eq!(union.contains(&[key]), sets.iter().any(|keys| keys.contains(&[key])), "{sets:?}");
            }
        }
    }
}
