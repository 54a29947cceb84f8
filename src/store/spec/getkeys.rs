//! Key extraction for commands whose key specifications are not sufficient.
//!
//! The key positions of SORT, SORT_RO, GEORADIUS, GEORADIUSBYMEMBER, XREAD, XREADGROUP, MIGRATE and EXEC depend on
//! their other arguments, as do the key flags of BITFIELD, DELEX and SET.
//!
//! Invariants: options are parsed the same way as in the command itself, so an option's value is never mistaken for an
//! option.
//!
//! Counterpart in C Redis: the `getkeys_proc` functions of `db.c`.

use crate::call::Args;
use crate::spec::{KeyFlags, Spec, conditions};

type KeyRefs = Vec<(usize, KeyFlags)>;

const READ: KeyFlags = KeyFlags::RO.or(KeyFlags::ACCESS);
const OVERWRITE: KeyFlags = KeyFlags::OW.or(KeyFlags::UPDATE);
const CHANGE: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE);
const REMOVE: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE);

/// Returns the position and flags of each key, or `None` if the command's key specifications are sufficient.
pub fn keys(spec: &Spec, args: Args<'_>) -> Option<KeyRefs> {
    match spec.name {
        "bitfield" => Some(vec![(1, if only_reads(args) { READ } else { CHANGE })]),
        "delex" => {
            let compares = args.len() > 2;
            Some(vec![(1, KeyFlags::DELETE.or(if compares { KeyFlags::RW } else { KeyFlags::RM }))])
        }
        "exec" => Some(conditions::parse(args).iter().flatten().map(|condition| (condition.key_at, READ)).collect()),
        "georadius" => Some(georadius(args, 6)),
        "georadiusbymember" => Some(georadius(args, 5)),
        "migrate" => Some(migrate(args)),
        "set" => {
            let has_get = (3..args.len()).any(|at| args.is(at, "get"));
            Some(vec![(1, if has_get { CHANGE } else { OVERWRITE })])
        }
        "sort" => Some(sort(args)),
        "sort_ro" => Some(vec![(1, READ)]),
        "xread" | "xreadgroup" => Some(streams(args)),
        _ => None,
    }
}

/// Returns true if a BITFIELD request only reads. A malformed request counts as a write.
fn only_reads(args: Args<'_>) -> bool {
    let mut at = 2;
    while at < args.len() {
        let remaining = args.len() - at - 1;
        if args.is(at, "get") && remaining >= 2 {
            at += 3;
        } else if args.is(at, "overflow") && remaining >= 1 {
            at += 2;
        } else {
            return false;
        }
    }
    true
}

/// Returns the key to sort and the destination of the last STORE option.
fn sort(args: Args<'_>) -> KeyRefs {
    let (mut at, mut target) = (2, None);
    while at < args.len() {
        if args.is(at, "limit") {
            at += 2;
        } else if args.is(at, "get") || args.is(at, "by") {
            at += 1;
        } else if args.is(at, "store") && at + 1 < args.len() {
            target = Some(at + 1);
            at += 1;
        }
        at += 1;
    }
    std::iter::once((1, READ)).chain(target.map(|at| (at, OVERWRITE))).collect()
}

/// Returns the key to search and the destination of the last STORE or STOREDIST option. The options start at index
/// `at`.
fn georadius(args: Args<'_>, mut at: usize) -> KeyRefs {
    let mut target = None;
    while at < args.len() {
        if (args.is(at, "store") || args.is(at, "storedist")) && at + 1 < args.len() {
            target = Some(at + 1);
            at += 1;
        } else if args.is(at, "count") {
            at += 1;
        }
        at += 1;
    }
    std::iter::once((1, READ)).chain(target.map(|at| (at, OVERWRITE))).collect()
}

/// Returns the stream keys, which are the first half of the arguments after STREAMS.
fn streams(args: Args<'_>) -> KeyRefs {
    let mut at = 1;
    while at < args.len() && !args.is(at, "streams") {
        at += match () {
            () if args.is(at, "group") => 3,
            () if ["count", "maxcount", "maxsize", "block", "claim"].iter().any(|word| args.is(at, word)) => 2,
            () => 1,
        };
    }
    let remaining = args.len().saturating_sub(at + 1);
    if !remaining.is_multiple_of(2) {
        return Vec::new();
    }
    (at + 1..).take(remaining / 2).map(|at| (at, READ)).collect()
}

/// Returns the keys of MIGRATE: its `key` argument or, if that is empty, the keys after KEYS. A request with both is
/// invalid and yields no keys.
fn migrate(args: Args<'_>) -> KeyRefs {
    let mut at = 6;
    while at < args.len() {
        if args.is(at, "keys") {
            let positions = if args.get(3).is_empty() { at + 1..args.len() } else { 0..0 };
            return positions.map(|at| (at, REMOVE)).collect();
        }
        at += if args.is(at, "auth2") {
            3
        } else if args.is(at, "auth") {
            2
        } else {
            1
        };
    }
    vec![(3, REMOVE)]
}

#[cfg(test)]
mod tests {
    use redstart_base::resp::Argv;

    use super::*;

    /// Formats the keys of a command line as `position:access` pairs.
    fn describe_keys(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(|word| if word == "''" { b"" } else { word.as_bytes() }).collect();
        let argv = Argv::from_args(&words);
        let name: &'static str = Box::leak(String::from_utf8_lossy(words[0]).into_owned().into_boxed_str());
        let keys = keys(&Spec { name, ..Spec::BASE }, Args::of(&argv)).expect("the command has custom key extraction");
        let name_of = |flags: KeyFlags| match flags {
            READ => "read",
            OVERWRITE => "overwrite",
            CHANGE => "change",
            _ => "remove",
        };
        let shown = keys.iter().map(|(at, flags)| format!("{at}:{}", name_of(*flags)));
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn getkeys_returns_positions_and_flags() {
        let cases = [
            ("set k v", "1:overwrite"),
            ("set k v ex 10 GET", "1:change"),
            ("bitfield k", "1:read"),
            ("bitfield k get u8 0 overflow sat get u4 1", "1:read"),
            ("bitfield k get u8 0 set u8 0 1", "1:change"),
            ("bitfield k get u8", "1:change"),
            ("sort k", "1:read"),
            ("sort k by store get store store a limit 1 2 STORE b", "1:read 12:overwrite"),
            ("sort k by nosort store", "1:read"),
            ("sort k store store alpha", "1:read 3:overwrite"),
            ("sort_ro k by nosort", "1:read"),
            ("georadius k 1 1 1 m store a count store storedist b asc", "1:read 11:overwrite"),
            ("georadiusbymember k store 1 m", "1:read"),
            ("xread count 1 streams a b 0 0", "4:read 5:read"),
            ("xread streams a", ""),
            ("xreadgroup noack group streams streams streams a >", "6:read"),
            ("migrate h 1 k 0 10", "3:remove"),
            ("migrate h 1 k 0 10 copy auth keys", "3:remove"),
            ("migrate h 1 '' 0 10 replace auth2 u p KEYS a b", "11:remove 12:remove"),
            ("migrate h 1 k 0 10 keys a b", ""),
        ];
        for (line, expected) in cases {
            assert_eq!(describe_keys(line), expected, "{line}");
        }
    }
}
