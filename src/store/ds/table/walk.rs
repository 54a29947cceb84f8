//! Traversal of a [`Table`]: SCAN, iteration, random sampling and statistics.
//!
//! All functions except [`Table::remap`] are read-only, and all access goes through [`Node`]'s methods. See
//! [`Table::scan`] for the proof of the SCAN guarantee.
//!
//! Invariants: a chain is always visited as a whole, so entries may move within it between calls.
//!
//! Counterpart in C Redis: `dictScan`, `dictNext`, `dictGetFairRandomKey`, `dictGetSomeKeys`, `dictGetStats`.

use redstart_base::rng::Rng;

use super::{Handle, Node, Table, lanes};

/// [`Table::random`] is unbiased as long as no bucket, including its overflow nodes, has more entries than this.
const FAIR_CHAIN: u64 = 32;
/// After this many random draws that hit an empty position, [`Table::random`] falls back to the next non-empty bucket.
const FAIR_DRAWS: usize = 256;
/// [`Table::handles`] prefetches the overflow node that is this many buckets ahead.
const OVERFLOW_DISTANCE: usize = 8;

/// Statistics for `DEBUG HTSTATS` and INFO.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableStats {
    pub len: usize,
    pub buckets: usize,
    pub overflow_nodes: usize,
    /// The number of entries stored in overflow nodes.
    pub overflow_entries: usize,
    pub memory_bytes: usize,
    /// The number of entries in the fullest bucket, including its overflow nodes.
    pub longest_chain: usize,
    /// A histogram of chain lengths: `chains[n]` is the number of buckets with `n` entries. The last element includes
    /// all longer chains.
    pub chains: [usize; 32],
}

/// The random numbers that select the next two buckets for [`Table::sample_bucket`]. They are drawn in advance, so that
/// the buckets and their entries can be prefetched.
#[derive(Default)]
pub(crate) struct BucketDraws(Option<[u64; 2]>);

impl Table {
    /// Iterates over all handles in arbitrary order, prefetching the entries of each node.
    pub(crate) fn iter(&self) -> Iter<'_> {
        Iter { table: self, next_bucket: 0, node: None, lanes: 0 }
    }

    /// Like [`Table::iter`], for a caller that reads few of the entries. Prefetches none of them.
    pub(crate) fn handles(&self) -> impl Iterator<Item = Handle> {
        let nodes = (0..self.buckets as usize).flat_map(|index| {
            self.prefetch_overflow(index + OVERFLOW_DISTANCE);
            self.bucket(index).chain()
        });
        nodes.flat_map(|node| lanes(node.used_lanes()).map(move |lane| node.handle(lane)))
    }

    /// Calls `f` for every entry in the buckets that can hold a hash whose low `bits` bits equal `low`, until `f`
    /// returns false. That is a single bucket, unless the table has more than `2^bits` buckets.
    pub(crate) fn for_each_candidate(&self, low: u32, bits: u32, mut f: impl FnMut(Handle) -> bool) {
        if self.buckets == 0 {
            return;
        }
        for index in (self.index(u64::from(low))..self.buckets as usize).step_by(1 << bits) {
            for node in self.bucket(index).chain() {
                node.prefetch_entries();
                if !lanes(node.used_lanes()).all(|lane| f(node.handle(lane))) {
                    return;
                }
            }
        }
    }

    /// Runs one step of SCAN: calls `f` for every entry of one bucket. Returns the next cursor, or 0 at the end.
    ///
    /// # Why no entry is missed
    /// Reverse the bits of a hash and read them as a fraction between 0 and 1. A bucket b that is addressed by k bits
    /// holds exactly the hashes whose fraction starts with the k reversed bits of b: an interval of length 2^-k. For
    /// any N, the buckets therefore partition `[0, 1)` into adjacent intervals: of length 2^-(L+1) for both halves of a
    /// split bucket, and 2^-L for the others. A split halves an interval and a merge joins two halves. Nothing else
    /// moves an entry between intervals.
    ///
    /// The cursor is such a fraction, stored bit-reversed so that it stays a small number. Everything to its left has
    /// been returned. A step visits the whole interval that contains the cursor and moves the cursor to the interval's
    /// right end: it sets the unused bits and increments in reversed bit order. After a merge the cursor may be inside
    /// an interval, in which case some entries are returned twice. An entry has a fixed fraction and the cursor covers
    /// 0 to 1 without gaps, so an entry that stays in the table is returned at least once, however often the table is
    /// resized.
    pub(crate) fn scan(&self, cursor: u64, mut f: impl FnMut(Handle)) -> u64 {
        if self.buckets == 0 {
            return 0;
        }
        let bucket = self.bucket(self.index(cursor));
        let next = self.next_cursor(cursor);
        // Most callers continue the scan immediately, so prefetch the entries of the next bucket and the cache line of
        // the one after it.
        self.prefetch_bucket(self.next_cursor(next));
        for node in bucket.chain().chain(self.bucket(self.index(next)).chain()) {
            node.prefetch_entries();
        }
        for node in bucket.chain() {
            node.for_each(&mut f);
        }
        next
    }

    /// Like [`Table::scan`], but returns no entry twice. If a merge has left the cursor inside a bucket's interval, this
    /// skips the entries to the left of the cursor. `rehash` is called only in that case.
    pub(crate) fn scan_once(&self, cursor: u64, rehash: impl Fn(Handle) -> u64, mut f: impl FnMut(Handle)) -> u64 {
        let is_inside = self.buckets > 0 && cursor & !self.bucket_mask(cursor) != 0;
        self.scan(cursor, |handle| {
            if !is_inside || rehash(handle).reverse_bits() >= cursor.reverse_bits() {
                f(handle);
            }
        })
    }

    /// Returns the mask of the hash bits that all entries of the bucket selected by `cursor` have in common.
    fn bucket_mask(&self, cursor: u64) -> u64 {
        let index = self.index(cursor);
        let low = (self.mask >> 1) as usize;
        let is_split = (index & low) < self.buckets as usize - (low + 1).min(self.buckets as usize);
        if is_split { u64::from(self.mask) } else { low as u64 }
    }

    /// Returns the SCAN cursor that follows the bucket selected by `cursor`, or 0 after the last bucket.
    fn next_cursor(&self, cursor: u64) -> u64 {
        ((cursor | !self.bucket_mask(cursor)).reverse_bits().wrapping_add(1)).reverse_bits()
    }

    /// Returns a uniformly chosen entry.
    ///
    /// Choosing a bucket and then one of its entries would favour short chains. Instead, rejection sampling draws a
    /// bucket and one of `FAIR_CHAIN` positions until the position is occupied, which takes about five tries. There are
    /// two exceptions to uniformity: entries in longer chains (about one chain in 10^5) are slightly less likely, and a
    /// table that is nearly empty because resizing is paused falls back to the next non-empty bucket.
    pub(crate) fn random(&self, mut rng: impl FnMut() -> u64) -> Option<Handle> {
        if self.len == 0 {
            return None;
        }
        for _ in 0..FAIR_DRAWS {
            let bits = rng();
            let index = self.random_index(bits);
            let len = self.bucket(index).chain_len() as u64;
            let position = bits % FAIR_CHAIN.max(len);
            if position < len {
                return self.bucket(index).nth(position as usize);
            }
        }
        let start = self.random_index(rng());
        let index = (start..self.buckets as usize).chain(0..start).find(|index| self.bucket(*index).chain_len() > 0)?;
        self.bucket(index).nth((rng() % self.bucket(index).chain_len() as u64) as usize)
    }

    /// Visits the entries of one random bucket, as a sample for eviction. Every entry is equally likely to be visited.
    pub(crate) fn sample_bucket(&self, draws: &mut BucketDraws, rng: &mut Rng, mut f: impl FnMut(Handle)) {
        if self.buckets == 0 {
            return;
        }
        let [current, next] = draws.0.unwrap_or_else(|| [rng.next_u64(), rng.next_u64()]);
        let after_next = rng.next_u64();
        draws.0 = Some([next, after_next]);
        let [current, next, after_next] = [current, next, after_next].map(|bits| self.bucket(self.random_index(bits)));
        current.chain().skip(1).for_each(Node::prefetch_entries);
        after_next.prefetch();
        next.prefetch_entries();
        next.child().into_iter().for_each(Node::prefetch);
        current.chain().for_each(|node| node.for_each(&mut f));
    }

    /// Replaces every handle with `f(handle)`, for an owner that relocates its entries. The hashes must not change.
    pub(crate) fn remap(&mut self, mut f: impl FnMut(Handle) -> Handle) {
        for index in 0..self.buckets as usize {
            for node in self.bucket(index).chain() {
                node.prefetch_entries();
                for lane in lanes(node.used_lanes()) {
                    node.set_handle(lane, f(node.handle(lane)));
                }
            }
        }
    }

    /// Computes statistics by scanning the whole table. For debugging commands only.
    pub fn stats(&self) -> TableStats {
        let mut stats = TableStats {
            len: self.len,
            buckets: self.buckets as usize,
            memory_bytes: self.memory_usage(),
            ..TableStats::default()
        };
        for index in 0..self.buckets as usize {
            let chain_len = self.bucket(index).chain_len();
            stats.longest_chain = stats.longest_chain.max(chain_len);
            stats.chains[chain_len.min(stats.chains.len() - 1)] += 1;
            for node in self.bucket(index).chain().skip(1) {
                stats.overflow_nodes += 1;
                stats.overflow_entries += node.used_lanes().count_ones() as usize;
            }
        }
        stats
    }

    /// Prefetches the first overflow node of a bucket, if the bucket exists and has one.
    #[inline]
    fn prefetch_overflow(&self, index: usize) {
        if index < self.buckets as usize {
            self.bucket(index).child().into_iter().for_each(Node::prefetch);
        }
    }

    fn random_index(&self, bits: u64) -> usize {
        (((bits >> 32) * u64::from(self.buckets)) >> 32) as usize
    }
}

impl Node {
    fn chain_len(self) -> usize {
        self.chain().map(|node| node.used_lanes().count_ones() as usize).sum()
    }

    /// Returns the n-th entry of this bucket and its overflow nodes.
    fn nth(self, n: usize) -> Option<Handle> {
        self.chain().flat_map(|node| lanes(node.used_lanes()).map(move |lane| node.handle(lane))).nth(n)
    }
}

/// See [`Table::iter`].
pub struct Iter<'a> {
    table: &'a Table,
    next_bucket: usize,
    node: Option<Node>,
    /// A bitmask of the entries of `node` that the iterator has not yielded yet.
    lanes: u32,
}

impl Iterator for Iter<'_> {
    type Item = Handle;

    #[inline]
    fn next(&mut self) -> Option<Handle> {
        while self.lanes == 0 {
            self.node = match self.node.and_then(Node::child) {
                Some(child) => Some(child),
                None if self.next_bucket == self.table.buckets as usize => return None,
                None => {
                    self.next_bucket += 1;
                    self.table.prefetch_overflow(self.next_bucket + 1);
                    Some(self.table.bucket(self.next_bucket - 1))
                }
            };
            let node = self.node?;
            node.prefetch_entries();
            self.lanes = node.used_lanes();
        }
        let lane = self.lanes.trailing_zeros() as usize;
        self.lanes &= self.lanes - 1;
        self.node.map(|node| node.handle(lane))
    }
}

impl<'a> IntoIterator for &'a Table {
    type Item = Handle;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}
