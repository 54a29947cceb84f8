//! Finds the indexes that cover a key, in a time that hardly depends on the number of other indexes.
//!
//! Counterpart in C Redis: `SchemaPrefixes` of RediSearch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Maps each key prefix to the names of its indexes.
#[derive(Debug, Default)]
pub(crate) struct Prefixes {
    by_prefix: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    /// The indexes with the empty prefix. As a key of the map, it would slow every lookup: see `crate::bytes`.
    of_all_keys: BTreeSet<Vec<u8>>,
}

impl Prefixes {
    pub(crate) fn add(&mut self, name: &[u8], prefixes: &[Vec<u8>]) {
        // A prefix that extends another one adds no keys, and would make a lookup return the index twice.
        let mut prefixes = prefixes.to_vec();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        for prefix in prefixes {
            let names =
                if prefix.is_empty() { &mut self.of_all_keys } else { self.by_prefix.entry(prefix).or_default() };
            names.insert(name.to_vec());
        }
    }

    pub(crate) fn remove(&mut self, name: &[u8], prefixes: &[Vec<u8>]) {
        self.of_all_keys.remove(name);
        for prefix in prefixes {
            if self.by_prefix.get_mut(prefix).is_some_and(|names| names.remove(name) && names.is_empty()) {
                self.by_prefix.remove(prefix);
            }
        }
    }

    /// Iterates over the names of the indexes that cover `key`.
    ///
    /// Each step takes the last entry that does not sort after the key. Every prefix of the key that is still to be
    /// found is also a prefix of that entry, so the search continues with the bytes that the two have in common. With
    /// the entries `a` and `ab1`, the key `ab2` finds `ab1`, continues with `ab`, and then finds `a`.
    pub(crate) fn indexes_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Vec<u8>> {
        let mut rest = Some(key);
        let next_prefix = move || loop {
            let start = rest?;
            let (entry, names) =
                self.by_prefix.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back()?;
            let common = entry.iter().zip(start).take_while(|(a, b)| a == b).count();
            if common == entry.len() {
                rest = common.checked_sub(1).map(|len| &start[..len]);
                return Some(names);
            }
            rest = Some(&start[..common]);
        };
        std::iter::from_fn(next_prefix).flatten().chain(&self.of_all_keys)
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    #[test]
    fn search_prefixes_return_each_covering_index_once() {
        let text = |rng: &mut Rng| (0..rng.below(6)).map(|_| rng.below(3) as u8).collect::<Vec<_>>();
        let (mut rng, mut prefixes, mut model) = (Rng::new(1), Prefixes::default(), BTreeMap::<_, Vec<_>>::new());
        for _ in 0..2000 {
            let name = vec![rng.below(30) as u8];
            if let Some(old) = model.remove(&name) {
                prefixes.remove(&name, &old);
            } else {
                let new: Vec<_> = (0..=rng.below(3)).map(|_| text(&mut rng)).collect();
                prefixes.add(&name, &new);
                model.insert(name, new);
            }
            let key = text(&mut rng);
            let mut found: Vec<_> = prefixes.indexes_of(&key).collect();
            found.sort();
            let covering = model.iter().filter(|(_, list)| list.iter().any(|prefix| key.starts_with(prefix)));
            assert_eq!(found, covering.map(|(name, _)| name).collect::<Vec<_>>());
        }
        model.iter().for_each(|(name, list)| prefixes.remove(name, list));
        assert!(prefixes.by_prefix.is_empty() && prefixes.of_all_keys.is_empty());
    }
}
