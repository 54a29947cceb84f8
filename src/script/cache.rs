//! The script cache, keyed by SHA-1, and parsing of the shebang line.
//!
//! Explicitly loaded scripts are kept until SCRIPT FLUSH. Scripts sent with EVAL are evicted in LRU order, because a
//! client that embeds values in the source sends a new script with every call.
//!
//! Invariants: a script's digest covers its whole source, including the shebang line. `lru` contains each evictable
//! script exactly once, with a use time that may be older than its latest use.
//!
//! Counterpart in C Redis: `lua_scripts` and `lua_scripts_lru_list` of `eval.c`, `evalExtractShebangFlags`.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};

use sha1::{Digest as _, Sha1};

use super::ScriptEngine;

/// SHA-1 of a script's source.
pub type Digest = [u8; 20];

/// Flags that a script or function declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags {
    pub no_writes: bool,
    pub allow_oom: bool,
    pub allow_stale: bool,
    pub no_cluster: bool,
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    /// Returns the flags in the script's shebang line, or `None` if the line is missing or malformed.
    pub fn declared(source: &[u8]) -> Option<ScriptFlags> {
        parse_shebang(source).ok()?.0
    }

    /// Returns the names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let flags = [
            (self.no_writes, "no-writes"),
            (self.allow_oom, "allow-oom"),
            (self.allow_stale, "allow-stale"),
            (self.no_cluster, "no-cluster"),
            (self.allow_cross_slot_keys, "allow-cross-slot-keys"),
        ];
        flags.into_iter().filter(|flag| flag.0).map(|flag| flag.1)
    }

    /// Sets the named flag. Returns false if the name is unknown.
    pub(crate) fn set(&mut self, name: &[u8]) -> bool {
        let flag = match name {
            b"no-writes" => &mut self.no_writes,
            b"allow-oom" => &mut self.allow_oom,
            b"allow-stale" => &mut self.allow_stale,
            b"no-cluster" => &mut self.no_cluster,
            b"allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return false,
        };
        *flag = true;
        true
    }
}

/// A compiled script.
#[derive(Clone, Copy)]
pub struct Script {
    /// Index of the script in the engine's function table.
    pub number: usize,
    /// The flags of the script's shebang line, or `None` if it has none. Without flags, conditions such as OOM or a
    /// read-only replica are checked for each command that the script calls, not before the script starts.
    pub flags: Option<ScriptFlags>,
    /// The memory that this script uses outside the Lua state, in bytes.
    bytes: usize,
    /// Value of the cache's use counter when the script was last used.
    last_used: u64,
}

/// How long a script stays in the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Kept until SCRIPT FLUSH. For scripts from SCRIPT LOAD, the master or the AOF.
    Permanent,
    /// Subject to LRU eviction. For scripts sent with EVAL.
    Evictable,
}

/// Hasher that uses the first 8 bytes of a digest, which are already uniformly distributed.
#[derive(Default)]
struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    }

    /// Ignores the length prefix, which is the same for all digests.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
pub struct Cache {
    scripts: HashMap<Digest, Script, BuildHasherDefault<DigestHasher>>,
    /// The source of each script, for SCRIPT SHOW.
    sources: HashMap<Digest, Box<[u8]>, BuildHasherDefault<DigestHasher>>,
    /// Recent EVAL sources and their digests, indexed by length modulo `RECENT_SLOTS`. Comparing a source costs about a
    /// tenth of hashing it.
    recent: [(Vec<u8>, Digest); RECENT_SLOTS],
    /// A min-heap of the evictable scripts, ordered by the time of use that was recorded for each.
    lru: BinaryHeap<Reverse<(u64, Digest)>>,
    uses: u64,
    bytes: usize,
}

/// The bookkeeping bytes per cached script that are added to its source length in the cache's memory usage.
const OVERHEAD: usize = 112;
/// Maximum number of evictable scripts.
const MAX_EVICTABLE: usize = 500;
/// Number of slots in `Cache::recent`. Sources longer than `RECENT_MAX_LEN` are not stored there.
const RECENT_SLOTS: usize = 16;
const RECENT_MAX_LEN: usize = 4096;

impl Cache {
    pub fn len(&self) -> usize {
        self.scripts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.scripts.is_empty()
    }

    /// Returns the bytes accounted to script sources and their bookkeeping, excluding the Lua state.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    /// Returns the digest of an EVAL source, reusing a recently computed digest if possible.
    pub fn digest_of(&mut self, source: &[u8]) -> Digest {
        let (known, known_digest) = &mut self.recent[source.len() % RECENT_SLOTS];
        if known == source && !source.is_empty() {
            return *known_digest;
        }
        let digest = digest(source);
        if source.len() <= RECENT_MAX_LEN {
            known.clear();
            known.extend_from_slice(source);
            *known_digest = digest;
        }
        digest
    }

    #[inline]
    pub fn get(&self, digest: &Digest) -> Option<&Script> {
        self.scripts.get(digest)
    }

    pub fn source(&self, digest: &Digest) -> Option<&[u8]> {
        self.sources.get(digest).map(|source| &**source)
    }

    /// Returns a script that is about to run, and marks it as recently used.
    #[inline]
    pub fn get_and_touch(&mut self, digest: &Digest) -> Option<&Script> {
        let script = self.scripts.get_mut(digest)?;
        self.uses += 1;
        script.last_used = self.uses;
        Some(script)
    }

    /// Exempts a cached script from eviction.
    pub fn make_permanent(&mut self, digest: &Digest) {
        self.lru.retain(|Reverse((_, other))| other != digest);
    }

    /// Compiles and caches a new script. Returns true if another script was evicted. On failure, returns the error
    /// reply.
    pub fn add(
        &mut self,
        engine: &ScriptEngine,
        digest: Digest,
        source: &[u8],
        retention: Retention,
    ) -> Result<bool, Vec<u8>> {
        let (flags, code) = parse_shebang(source)?;
        let function = engine
            .compile(code, "@user_script")
            .map_err(|error| format!("ERR Error compiling script (new function): {error}").into_bytes())?;
        let full = retention == Retention::Evictable && self.lru.len() >= MAX_EVICTABLE;
        let evicted = if full { self.evict_lru() } else { None };
        let number = engine
            .store(function, evicted.as_ref().map(|script| script.number))
            .map_err(|error| format!("ERR Error storing the compiled script: {error}").into_bytes())?;
        let bytes = source.len() + OVERHEAD;
        self.bytes += bytes;
        self.uses += 1;
        if retention == Retention::Evictable {
            self.lru.push(Reverse((self.uses, digest)));
        }
        self.scripts.insert(digest, Script { number, flags, bytes, last_used: self.uses });
        self.sources.insert(digest, source.into());
        Ok(evicted.is_some())
    }

    /// Removes and returns the least recently used evictable script.
    fn evict_lru(&mut self) -> Option<Script> {
        loop {
            let Reverse((recorded_use, digest)) = self.lru.pop()?;
            let used = self.scripts.get(&digest)?.last_used;
            if used == recorded_use {
                let script = self.scripts.remove(&digest)?;
                self.sources.remove(&digest);
                self.bytes -= script.bytes;
                return Some(script);
            }
            self.lru.push(Reverse((used, digest)));
        }
    }
}

pub fn digest(source: &[u8]) -> Digest {
    Sha1::digest(source).into()
}

/// Parses a digest from 40 hex digits, ignoring case.
#[inline]
pub fn parse_digest(hex: &[u8]) -> Option<Digest> {
    let hex: &[u8; 40] = hex.try_into().ok()?;
    // Without an early exit, the compiler can use vector instructions.
    let is_valid = hex.iter().fold(true, |is_valid, digit| is_valid & digit.is_ascii_hexdigit());
    // Only letters have bit 6, and the low four bits of `a` and `A` are 1.
    let nibble = |digit: u8| (digit & 15) + 9 * (digit >> 6);
    is_valid.then(|| std::array::from_fn(|at| nibble(hex[2 * at]) << 4 | nibble(hex[2 * at + 1])))
}

/// Formats a digest as lowercase hex.
pub fn format_digest(digest: &Digest) -> String {
    hex_digits(digest).into_iter().map(char::from).collect()
}

/// Like `format_digest`, but returns a byte array.
pub(crate) fn hex_digits(digest: &Digest) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    std::array::from_fn(|at| DIGITS[usize::from(if at % 2 == 0 { digest[at / 2] >> 4 } else { digest[at / 2] & 15 })])
}

/// Splits a script into the flags of its shebang line, if any, and its code. The code starts with the shebang's newline
/// so that line numbers match the original source.
fn parse_shebang(source: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), Vec<u8>> {
    let Some(line) = source.strip_prefix(b"#!") else { return Ok((None, source)) };
    let end = line.iter().position(|byte| *byte == b'\n').ok_or(b"ERR Invalid script shebang".to_vec())?;
    let (line, code) = line.split_at(end);
    let mut words = line.split(|byte| byte.is_ascii_whitespace()).filter(|word| !word.is_empty());
    let engine = if line.starts_with(b" ") { b"" } else { words.next().unwrap_or_default() };
    if engine != b"lua" {
        return Err([b"ERR Unexpected engine in script shebang: #!".as_slice(), engine].concat());
    }
    let mut flags = ScriptFlags::default();
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err([b"ERR Unknown lua shebang option: ".as_slice(), word].concat());
        };
        for name in names.split(|byte| *byte == b',') {
            if !names.is_empty() && !flags.set(name) {
                return Err([b"ERR Unexpected flag in script shebang: ".as_slice(), name].concat());
            }
        }
    }
    Ok((Some(flags), code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_flags_are_parsed_and_validated() {
        assert_eq!(parse_shebang(b"return 1").unwrap(), (None, b"return 1".as_slice()));
        let (flags, code) = parse_shebang(b"#!lua flags=no-writes,allow-oom\nreturn 1").unwrap();
        let expected = ScriptFlags { no_writes: true, allow_oom: true, ..ScriptFlags::default() };
        assert_eq!((flags, code), (Some(expected), b"\nreturn 1".as_slice()));
        assert_eq!(parse_shebang(b"#!lua\n").unwrap().0, Some(ScriptFlags::default()));
        for bad in ["#!lua", "#!python\n", "#!lua flags=a\n", "#!lua x=1\n"] {
            assert!(parse_shebang(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    /// Returns an engine and a cache that holds `count` scripts of the form `return N`.
    fn filled(count: usize, retention: Retention) -> (ScriptEngine, Cache) {
        let engine = ScriptEngine::new("7.0.15", 1, false).unwrap();
        let mut cache = Cache::default();
        (0..count).for_each(|i| assert!(!add(&engine, &mut cache, i, retention)));
        (engine, cache)
    }

    fn add(engine: &ScriptEngine, cache: &mut Cache, i: usize, retention: Retention) -> bool {
        cache.add(engine, nth(i), format!("return {i}").as_bytes(), retention).unwrap()
    }

    fn nth(i: usize) -> Digest {
        digest(format!("return {i}").as_bytes())
    }

    #[test]
    fn permanent_scripts_are_not_limited_in_number() {
        assert_eq!(filled(9_000, Retention::Permanent).1.len(), 9_000);
    }

    #[test]
    fn eval_scripts_are_evicted_in_lru_order() {
        let (engine, mut cache) = filled(MAX_EVICTABLE, Retention::Evictable);
        let bytes = cache.memory();
        add(&engine, &mut cache, 1_000, Retention::Permanent);
        [5, 0, 1].iter().for_each(|i| assert!(cache.get_and_touch(&nth(*i)).is_some()));
        cache.make_permanent(&nth(2));
        // Making script 2 permanent left room for one more evictable script, so the first addition evicts nothing. The
        // next four evict scripts 3, 4, 6 and 7.
        let evicted: Vec<bool> = (2_000..2_005).map(|i| add(&engine, &mut cache, i, Retention::Evictable)).collect();
        assert_eq!(evicted, [false, true, true, true, true]);
        let known = |i: &usize| cache.get(&nth(*i)).is_some();
        assert_eq!((0..10).filter(known).collect::<Vec<_>>(), [0, 1, 2, 5, 8, 9]);
        assert_eq!((cache.len(), known(&1_000)), (MAX_EVICTABLE + 2, true));
        // Memory has grown by only about two scripts.
        assert!(cache.memory() - bytes < 3 * (OVERHEAD + 12), "{}", cache.memory() - bytes);
    }

    #[test]
    fn evicted_script_is_freed_in_lua() {
        let (engine, mut cache) = filled(MAX_EVICTABLE, Retention::Evictable);
        let memory = |cache: &mut Cache, from: usize| {
            (from..from + 5_000).for_each(|i| _ = add(&engine, cache, i, Retention::Evictable));
            engine.sandbox().lua.gc_collect().unwrap();
            engine.memory()
        };
        let before = memory(&mut cache, 10_000);
        let after = memory(&mut cache, 20_000);
        assert!(after < before + 16_384, "{before} bytes, then {after}");
        let numbers = cache.scripts.values().map(|script| script.number);
        assert_eq!(numbers.max(), Some(MAX_EVICTABLE));
    }

    #[test]
    fn recent_digest_cache_returns_correct_digests() {
        let mut cache = Cache::default();
        let long = "x".repeat(RECENT_MAX_LEN + 1);
        // Covers equal lengths, lengths that map to the same slot, and oversized sources, each twice in a row.
        let texts = ["", "return 1", "return 2", "return 1", &long[..24], &long, &long[1..], "return 1", ""];
        for text in texts.into_iter().flat_map(|text| [text, text]) {
            assert_eq!(cache.digest_of(text.as_bytes()), digest(text.as_bytes()), "{} bytes", text.len());
        }
    }

    #[test]
    fn digest_parsing_ignores_case() {
        let digest = digest(b"return 1");
        let text = format_digest(&digest);
        assert_eq!(text, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(parse_digest(text.to_ascii_uppercase().as_bytes()), Some(digest));
        assert_eq!(parse_digest(&text.as_bytes()[1..]), None);
        assert_eq!(parse_digest(&[b'g'; 40]), None);
    }
}
