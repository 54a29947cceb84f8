//! Command lookup and key prefetching for a batch of pipelined requests.
//!
//! Before the first request runs, this module looks up each request's command, hashes its keys and prefetches their
//! memory. The command ids and hashes are kept so that they are not computed again.
//!
//! Invariants: the cached results cannot become stale. A command keeps its id for the life of the process and its name
//! from the first request on, and all databases use the same hash function.
//!
//! Counterpart in C Redis: none; `prefetchCommands` in Valkey.

use std::num::NonZeroU64;

use redstart_base::resp::Batch;
use redstart_store::call::Args;
use redstart_store::keyspace::Entries;

use crate::exec::registry::{CommandId, Handler, Registry, Unknown};

/// The command lookups and key hashes that are computed in advance for one batch of pipelined requests.
#[derive(Default)]
pub struct Prefetcher {
    found: Vec<Prefetched>,
    /// Hashes of the keys to prefetch.
    hashes: Vec<u64>,
    /// The most recently looked up command. The next request usually names the same command.
    last: Option<CachedLookup>,
}

/// A cached command lookup. A command is cached only if it has no subcommands and its name fits in one `u64`.
#[derive(Clone, Copy)]
struct CachedLookup {
    word: u64,
    len: usize,
    command_id: CommandId,
}

/// The command id and key hash that were computed in advance for one request. The default value holds neither.
#[derive(Clone, Copy, Default)]
pub struct Prefetched {
    command_id: Option<CommandId>,
    /// Hash of the first argument after the command name, if it is a key.
    key_hash: Option<NonZeroU64>,
}

/// Maximum number of keys to prefetch. The CPU cannot track many more outstanding cache misses.
const PREFETCH_MAX: usize = 64;
/// Minimum number of keys in a database for prefetching. Smaller hash tables fit in the CPU cache.
const PREFETCH_MIN_KEYS: usize = 10_000;

impl Prefetcher {
    /// Looks up the commands of a new batch and prefetches their keys. The gain comes from overlapping cache misses, so
    /// a single request is not prefetched.
    #[inline]
    pub fn prepare(&mut self, registry: &Registry, entries: &Entries, buf: &[u8], batch: &Batch) {
        self.found.clear();
        if batch.len() >= 2 && entries.len() >= PREFETCH_MIN_KEYS {
            return self.lookup_and_prefetch(registry, entries, buf, batch);
        }
        for i in 0..batch.len() {
            let command_id = self.lookup_cached(registry, Args::in_batch(buf, batch, i));
            self.found.push(Prefetched { command_id, key_hash: None });
        }
    }

    #[inline(never)]
    fn lookup_and_prefetch(&mut self, registry: &Registry, entries: &Entries, buf: &[u8], batch: &Batch) {
        for i in 0..batch.len() {
            let args = Args::in_batch(buf, batch, i);
            let command_id = self.lookup_cached(registry, args);
            let key_hash = command_id.and_then(|command_id| self.hash_keys(registry, entries, args, command_id));
            self.found.push(Prefetched { command_id, key_hash });
        }
        self.prefetch(entries);
    }

    /// Prefetches the hash table buckets of all keys first, and then the entries that those buckets point to.
    // Issue the prefetches back to back. Nearly all of them miss the TLB and stall the CPU, and page walks overlap only
    // for prefetches that are in flight together. Interleaved with hashing, the prefetches took 185 ns of a 1,490 ns
    // GET in a database of a million keys. Prefetching two requests ahead, or for a single request, was measured and
    // gains nothing.
    fn prefetch(&mut self, entries: &Entries) {
        self.hashes.iter().for_each(|hash| entries.prefetch_bucket(*hash));
        self.hashes.iter().for_each(|hash| entries.prefetch_entry(*hash));
        self.hashes.clear();
    }

    /// Returns the precomputed command id and key hash for request `i` of the batch.
    #[inline]
    pub fn get(&self, i: usize) -> Prefetched {
        self.found.get(i).copied().unwrap_or_default()
    }

    #[inline(always)]
    fn lookup_cached(&mut self, registry: &Registry, args: Args<'_>) -> Option<CommandId> {
        let (word, len) = (args.name_word(), args.get(0).len());
        match self.last {
            Some(last) if last.word == word && last.len == len => Some(last.command_id),
            _ => self.lookup_uncached(registry, args),
        }
    }

    #[inline(never)]
    fn lookup_uncached(&mut self, registry: &Registry, args: Args<'_>) -> Option<CommandId> {
        let command_id = registry.lookup(args).ok()?;
        let (word, len) = (args.name_word(), args.get(0).len());
        if len <= size_of_val(&word) && registry.is_plain(command_id) {
            self.last = Some(CachedLookup { word, len, command_id });
        }
        Some(command_id)
    }

    /// Hashes a request's keys, up to `PREFETCH_MAX` per batch. Returns the hash of the first argument after the
    /// command name, if it is a key.
    #[inline]
    fn hash_keys(
        &mut self,
        registry: &Registry,
        entries: &Entries,
        args: Args<'_>,
        command_id: CommandId,
    ) -> Option<NonZeroU64> {
        let command = registry.entry(command_id);
        let (first, last, step) = command.key_range;
        if first == 0 || !matches!(command.run, Handler::Data(_)) {
            return None;
        }
        if first == last && self.hashes.len() < PREFETCH_MAX {
            // Fast path: nearly all commands have a single key.
            let hash = entries.hash(args.opt(first as usize)?);
            self.hashes.push(hash);
            return if first == 1 { NonZeroU64::new(hash) } else { None };
        }
        let mut first_key_hash = None;
        let last = if last < 0 { args.len() as i64 + last } else { last };
        let mut at = first;
        while at <= last && self.hashes.len() < PREFETCH_MAX {
            let Some(key) = args.opt(at as usize) else { break };
            let hash = entries.hash(key);
            self.hashes.push(hash);
            if at == 1 {
                first_key_hash = NonZeroU64::new(hash);
            }
            at += step.max(1);
        }
        first_key_hash
    }
}

impl Prefetched {
    /// Returns the request's command, and its arguments with the precomputed key hash attached.
    #[inline(always)]
    pub fn command_id<'a>(self, registry: &Registry, args: Args<'a>) -> Result<(CommandId, Args<'a>), Unknown> {
        match self.command_id {
            Some(command_id) => Ok((command_id, args.with_key_hash(self.key_hash))),
            None => Ok((registry.lookup(args)?, args)),
        }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;
    use redstart_base::resp::request::{self, Limits};
    use redstart_store::config::Mode;
    use redstart_store::keyspace::NewValue;

    use super::*;

    fn parsed(text: &mut [u8]) -> Batch {
        let mut batch = Batch::default();
        request::parse(text, 0, &mut None, Limits { max_bulk: 1 << 20, authenticated: true }, &mut batch);
        batch
    }

    #[test]
    fn prefetch_results_match_a_fresh_lookup() {
        let registry = Registry::new(Mode::Server);
        let mut entries = Entries::new(HashSeed::new(1));
        for i in 0..PREFETCH_MIN_KEYS {
            let key = i.to_string();
            entries.insert(entries.hash(key.as_bytes()), key.as_bytes(), None, 0, NewValue::Int(1));
        }
        let mut text = b"GET 5\r\nnone 5\r\nPING\r\nOBJECT ENCODING 7\r\nMSET 8 x 9 y\r\nGET\r\n".to_vec();
        let batch = parsed(&mut text);
        let mut prefetcher = Prefetcher::default();
        prefetcher.prepare(&registry, &entries, &text, &batch);
        let hashed = |i: usize| {
            let args = Args::in_batch(&text, &batch, i);
            let (command_id, args) = prefetcher.get(i).command_id(&registry, args).ok()?;
            assert_eq!(Ok(command_id), registry.lookup(args), "{i}");
            Some(args.opt(1).and_then(|key| args.hash_of(key)))
        };
        assert_eq!(hashed(0), Some(Some(entries.hash(b"5"))));
        assert_eq!(hashed(1), None, "an unknown command");
        assert_eq!([2, 3, 5].map(hashed), [Some(None); 3], "no key, or the key is not the first argument");
        assert_eq!(hashed(4), Some(Some(entries.hash(b"8"))));
        // The next batch is a single command, and no hash from the previous batch may remain.
        let mut text = b"GET 6\r\n".to_vec();
        let batch = parsed(&mut text);
        prefetcher.prepare(&registry, &entries, &text, &batch);
        assert_eq!((prefetcher.get(0).command_id, prefetcher.get(0).key_hash), (registry.command(b"get"), None));
    }

    #[test]
    fn lookup_cache_never_returns_a_different_command() {
        let registry = Registry::new(Mode::Server);
        let entries = Entries::new(HashSeed::new(1));
        let mut prefetcher = Prefetcher::default();
        let names = b"GET GET get GETEX GETRANGE GETRANGE getrang CONFIG CONFIG GETDEL GET\0 GET SMEMBERS SMEMBERs \
            SISMEMBER SMISMEMBER OBJECT";
        let names = names.split(|byte| *byte == b' ');
        let mut text = Vec::new();
        names.for_each(|name| redstart_base::resp::encode::request(&mut text, [name].into_iter()));
        let batch = parsed(&mut text);
        prefetcher.prepare(&registry, &entries, &text, &batch);
        for i in 0..batch.len() {
            let args = Args::in_batch(&text, &batch, i);
            assert_eq!(prefetcher.get(i).command_id, registry.lookup(args).ok(), "{}", args.get(0).escape_ascii());
        }
        assert_eq!(batch.len(), 17);
    }
}
