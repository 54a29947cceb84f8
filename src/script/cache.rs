//! [`Cache`]: the scripts that are known, by the SHA-1 of their text; and what a script says about itself in its first
//! line.
//!
//! *Duty:* keep for good what was loaded on purpose, and of the scripts that came with their EVAL the ones used last: a
//! client that writes its values into the text sends a new one each time. *Does not know:* how scripts run.
//! *Invariants:* a script's name is the digest of its whole text, first line included. `passing` has each script that is
//! not kept for good once, at a use of it, though maybe not the last.
//! *Counterpart in C Redis:* `lua_scripts` and `lua_scripts_lru_list` of `eval.c`, `evalExtractShebangFlags`.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};

use sha1::{Digest as _, Sha1};

use super::ScriptEngine;

/// The digest of a script's text.
pub type Digest = [u8; 20];

/// What a script says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags {
    pub no_writes: bool,
    pub allow_oom: bool,
    pub allow_stale: bool,
    pub no_cluster: bool,
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    /// What the first line of a script says, if it is well-formed.
    pub fn declared(source: &[u8]) -> Option<ScriptFlags> {
        parse_shebang(source).ok()?.0
    }

    /// The names of those that are set.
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

    /// Sets the flag of this name; `false`: there is none.
    pub fn set(&mut self, name: &[u8]) -> bool {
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
    /// Under which number the engine has it.
    pub number: usize,
    /// None: it says nothing about itself, and each of its commands is looked at when it is called.
    pub flags: Option<ScriptFlags>,
    /// What it takes outside Lua.
    bytes: usize,
    /// When it was last used, in uses of any script.
    last_used: u64,
}

/// How long a script stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// SCRIPT LOAD, and what a master or the append only file says: until SCRIPT FLUSH.
    Permanent,
    /// EVAL: as long as it is among those used last.
    Evictable,
}

/// A digest is random enough to be its own hash.
#[derive(Default)]
struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    }

    /// The length, which all digests share.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
pub struct Cache {
    scripts: HashMap<Digest, Script, BuildHasherDefault<DigestHasher>>,
    /// Texts that EVAL has brought lately, each in the place that its length names: to compare one costs a tenth of
    /// summing it up.
    recent: [(Vec<u8>, Digest); RECENT_SLOTS],
    /// The scripts of EVAL, the one whose noted use is the oldest on top.
    lru: BinaryHeap<Reverse<(u64, Digest)>>,
    uses: u64,
    bytes: usize,
}

/// What a script takes beside its text.
const OVERHEAD: usize = 112;
/// How many scripts of EVAL stay.
const MAX_EVICTABLE: usize = 500;
/// Of how many texts the digest is remembered, and how long they may be.
const RECENT_SLOTS: usize = 16;
const RECENT_MAX_LEN: usize = 4096;

impl Cache {
    pub fn len(&self) -> usize {
        self.scripts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.scripts.is_empty()
    }

    /// Bytes of all texts and what belongs to them, outside Lua.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    /// The digest of a text that comes with EVAL.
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

    pub fn get(&self, digest: &Digest) -> Option<&Script> {
        self.scripts.get(digest)
    }

    /// A script, for whoever is about to run it.
    pub fn get_and_touch(&mut self, digest: &Digest) -> Option<&Script> {
        let script = self.scripts.get_mut(digest)?;
        self.uses += 1;
        script.last_used = self.uses;
        Some(script)
    }

    /// A script that is known already is not to go any more.
    pub fn make_permanent(&mut self, digest: &Digest) {
        self.lru.retain(|Reverse((_, other))| other != digest);
    }

    /// Compiles a script that is not known and keeps it. Whether another had to go for it; the error is a reply.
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
            .map_err(|error| format!("ERR Error keeping the script: {error}").into_bytes())?;
        let bytes = source.len() + OVERHEAD;
        self.bytes += bytes;
        self.uses += 1;
        if retention == Retention::Evictable {
            self.lru.push(Reverse((self.uses, digest)));
        }
        self.scripts.insert(digest, Script { number, flags, bytes, last_used: self.uses });
        Ok(evicted.is_some())
    }

    /// Takes the script of EVAL out that was used least lately.
    fn evict_lru(&mut self) -> Option<Script> {
        loop {
            let Reverse((recorded_use, digest)) = self.lru.pop()?;
            let used = self.scripts.get(&digest)?.last_used;
            if used == recorded_use {
                let script = self.scripts.remove(&digest)?;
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

/// A digest as it is written, in either case.
pub fn parse_digest(hex: &[u8]) -> Option<Digest> {
    let (pairs, rest) = hex.as_chunks::<2>();
    if pairs.len() != 20 || !rest.is_empty() {
        return None;
    }
    let mut digest = [0; 20];
    for (byte, [high, low]) in digest.iter_mut().zip(pairs) {
        let nibble = |digit: u8| (digit as char).to_digit(16);
        *byte = (nibble(*high)? << 4 | nibble(*low)?) as u8;
    }
    Some(digest)
}

/// A digest as scripts are named.
pub fn format_digest(digest: &Digest) -> String {
    hex_digits(digest).into_iter().map(char::from).collect()
}

/// The same as bytes.
pub fn hex_digits(digest: &Digest) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    std::array::from_fn(|at| DIGITS[usize::from(if at % 2 == 0 { digest[at / 2] >> 4 } else { digest[at / 2] & 15 })])
}

/// The flags of the first line, if it is one that speaks about the script, and the code: it begins with the line's end,
/// so that lines count as they are written.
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

    /// A cache with `count` scripts `return N`, and the engine that has them.
    fn filled(count: usize, retention: Retention) -> (ScriptEngine, Cache) {
        let engine = ScriptEngine::new(("7.0.15", 0), 1, false).unwrap();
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
        // One place is free, as script 2 needs none any more; then 3, 4, 6 and 7 go.
        let evicted: Vec<bool> = (2_000..2_005).map(|i| add(&engine, &mut cache, i, Retention::Evictable)).collect();
        assert_eq!(evicted, [false, true, true, true, true]);
        let known = |i: &usize| cache.get(&nth(*i)).is_some();
        assert_eq!((0..10).filter(known).collect::<Vec<_>>(), [0, 1, 2, 5, 8, 9]);
        assert_eq!((cache.len(), known(&1_000)), (MAX_EVICTABLE + 2, true));
        // As much text as there was, and that of two scripts more.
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
        // Texts of one length, of lengths that share a place, and some that are too long, each twice in a row.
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
