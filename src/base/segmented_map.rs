//! [`SegmentedMap`]: a hash map that grows and shrinks in small steps, for channels and for watched and blocked keys.
//!
//! `HashMap` rehashes all entries at once, which stalls the server if there are millions. This map consists of many
//! small hash tables. Linear hashing selects the table, so one step splits or merges only one of them.
//!
//! Counterpart in C Redis: the incremental rehashing of `dict.c`.

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};

use hashbrown::HashTable;

use super::hash::HashSeed;

/// The average number of entries per segment at which a segment is split.
const SEGMENT_LEN: usize = 512;

pub struct SegmentedMap<K, V> {
    segments: Vec<HashTable<(K, V)>>,
    len: usize,
    seed: HashSeed,
}

impl<K, V> Default for SegmentedMap<K, V> {
    fn default() -> Self {
        SegmentedMap { segments: vec![HashTable::new()], len: 0, seed: HashSeed::new(RandomState::new().hash_one(0)) }
    }
}

impl<K: Hash + Eq, V> SegmentedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.segments.iter().flatten().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.segments.iter().flatten().map(|(_, value)| value)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.segments.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return None;
        }
        let (segment, hash) = self.locate(key);
        self.segments[segment].find(hash, |(own, _)| own.borrow() == key).map(|(_, value)| value)
    }

    pub fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (segment, hash) = self.locate(key);
        self.segments[segment].find_mut(hash, |(own, _)| own.borrow() == key).map(|(_, value)| value)
    }

    /// Returns the value for `key`, inserting a default value if there is none.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let count = self.segments.len();
        if self.len >= count * SEGMENT_LEN {
            let split = std::mem::take(&mut self.segments[count - (1 << count.ilog2())]);
            self.segments.push(HashTable::with_capacity(split.len() / 2));
            self.reinsert(split);
        }
        let (segment, hash) = self.locate(&key);
        let entry = self.segments[segment].entry(hash, |(own, _)| *own == key, |(own, _)| hash_of(&self.seed, own));
        let entry = entry.or_insert_with(|| {
            self.len += 1;
            (key, V::default())
        });
        &mut entry.into_mut().1
    }

    pub fn remove<Q: Hash + Eq + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        let (segment, hash) = self.locate(key);
        let Ok(entry) = self.segments[segment].find_entry(hash, |(own, _)| own.borrow() == key) else { return };
        entry.remove();
        self.len -= 1;
        if self.len < (self.segments.len() - 1) * SEGMENT_LEN / 4
            && let Some(last) = self.segments.pop()
        {
            self.reinsert(last);
        }
    }

    /// Returns the index of the key's segment, and the key's hash.
    fn locate(&self, key: &(impl Hash + ?Sized)) -> (usize, u64) {
        let hash = hash_of(&self.seed, key);
        let mask = self.segments.len().next_power_of_two() - 1;
        // `HashTable` uses the lowest and the highest bits.
        let index = (hash >> 32) as usize & mask;
        (if index < self.segments.len() { index } else { index & (mask >> 1) }, hash)
    }

    fn reinsert(&mut self, entries: HashTable<(K, V)>) {
        for entry in entries {
            let (segment, hash) = self.locate(&entry.0);
            self.segments[segment].insert_unique(hash, entry, |(own, _)| hash_of(&self.seed, own));
        }
    }
}

fn hash_of(seed: &HashSeed, key: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = SeededHasher { seed, state: 0 };
    key.hash(&mut hasher);
    hasher.finish()
}

/// Combines the hashes of the parts of a key.
struct SeededHasher<'a> {
    seed: &'a HashSeed,
    state: u64,
}

impl Hasher for SeededHasher<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.state = self.state.rotate_left(23) ^ self.seed.hash(bytes);
    }

    fn finish(&self) -> u64 {
        self.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segmented_map_keeps_its_entries_in_small_segments_and_shrinks() {
        const COUNT: usize = 50_000;
        let mut map = SegmentedMap::<Box<[u8]>, usize>::default();
        let name = |n: usize| Box::<[u8]>::from(format!("user:{n}").as_bytes());
        for n in (0..COUNT).chain(0..COUNT) {
            *map.get_or_default(name(n)) += n;
        }
        assert_eq!((map.len(), map.keys().count()), (COUNT, COUNT));
        assert!(map.segments.iter().all(|segment| segment.len() < 3 * SEGMENT_LEN));
        for n in 0..COUNT {
            assert_eq!(map.get(&*name(n)), Some(&(2 * n)));
            map.remove(&name(n));
            map.remove(&name(n));
            assert_eq!(map.get_mut(&name(n)), None);
        }
        assert_eq!((map.len(), map.segments.len()), (0, 1));
    }
}
