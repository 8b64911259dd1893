//! Finds the watched sets of keys that contain a key, without looking at the others.

use std::collections::{BTreeMap, HashMap};

use vaultdb_kv::{Key, KeyBounds, KeySet};

/// By the prefix that all keys of a range share.
type Ranges<T> = HashMap<Vec<u8>, HashMap<KeyBounds, T>>;

/// A map from sets of keys. A search takes one lookup for the key, and one for each length of prefixes in use.
#[derive(Default)]
pub(super) struct KeyIndex<T> {
    keys: HashMap<Key, T>,
    by_prefix_length: BTreeMap<usize, Ranges<T>>,
}

impl<T: Default> KeyIndex<T> {
    /// Inserts the default if the set is new.
    pub fn entry(&mut self, keys: &KeySet) -> &mut T {
        match keys {
            KeySet::One(key) => self.keys.entry(key.clone()).or_default(),
            KeySet::Range(bounds) => {
                let prefix = shared_prefix(bounds);
                let ranges = self.by_prefix_length.entry(prefix.len()).or_default();
                ranges.entry(prefix.to_vec()).or_default().entry(bounds.clone()).or_default()
            }
        }
    }

    pub fn remove(&mut self, keys: &KeySet) -> Option<T> {
        let bounds = match keys {
            KeySet::One(key) => return self.keys.remove(key),
            KeySet::Range(bounds) => bounds,
        };
        let prefix = shared_prefix(bounds);
        let of_length = self.by_prefix_length.get_mut(&prefix.len())?;
        let of_prefix = of_length.get_mut(prefix)?;
        let removed = of_prefix.remove(bounds);
        if of_prefix.is_empty() {
            of_length.remove(prefix);
        }
        if of_length.is_empty() {
            self.by_prefix_length.remove(&prefix.len());
        }
        removed
    }

    pub fn containing<'a>(&'a mut self, key: &'a [u8]) -> impl Iterator<Item = &'a mut T> {
        let lengths = self.by_prefix_length.range_mut(..=key.len());
        let candidates = lengths.filter_map(|(length, ranges)| ranges.get_mut(&key[..*length])).flatten();
        let ranges = candidates.filter(|(bounds, _)| bounds.contains(key)).map(|(_, value)| value);
        ranges.chain(self.keys.get_mut(key))
    }
}

fn shared_prefix(bounds: &KeyBounds) -> &[u8] {
    let KeyBounds { lower, upper } = bounds;
    if *bounds == KeyBounds::prefix(lower) {
        return lower;
    }
    &lower[..lower.iter().zip(upper.iter().flatten()).take_while(|(low, high)| low == high).count()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For all keys and ranges of up to two bytes out of four.
    #[test]
    fn finds_exactly_the_sets_that_contain_a_key() {
        let bytes = [0, 1, 0xfe, 0xff];
        let mut keys = bytes.map(|byte| vec![byte]).to_vec();
        keys.extend(bytes.iter().flat_map(|first| bytes.map(|second| vec![*first, second])));
        let mut sets: Vec<_> =
            keys.iter().map(|key| KeySet::One(Key::new(key.clone()).expect("a key"))).collect();
        for lower in keys.iter().chain([&Vec::new()]) {
            let uppers = keys.iter().cloned().map(Some).chain([None]);
            sets.extend(uppers.map(|upper| KeySet::Range(KeyBounds { lower: lower.clone(), upper })));
        }
        let mut index = KeyIndex::<usize>::default();
        sets.iter().enumerate().for_each(|(number, set)| *index.entry(set) = number);
        for key in &keys {
            let mut found: Vec<_> = index.containing(key).map(|number| *number).collect();
            found.sort_unstable();
            let expected: Vec<_> = (0..sets.len()).filter(|number| sets[*number].contains(key)).collect();
            assert_eq!(found, expected, "{key:?}");
        }
        assert!(sets.iter().all(|set| index.remove(set).is_some()));
        assert!(index.keys.is_empty() && index.by_prefix_length.is_empty());
    }
}
