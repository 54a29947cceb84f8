//! Key specifications: where the keys of a request are, and how the command accesses them.
//!
//! ACL checks, client-side caching and COMMAND GETKEYS use [`extract_keys`] to find the keys of a request.
//!
//! Invariants: the extracted keys are those that the command itself accesses (`tests/commands/keys.rs` compares them).
//!
//! Counterpart in C Redis: `keySpec`, `getKeysFromCommandWithSpecs` in `db.c`.

use super::{Spec, getkeys};
use crate::call::Args;

/// Returns the position and flags of each key in a request. A key specification that matches nothing, because its keys
/// are optional or the request is malformed, does not affect the keys of the others.
pub fn extract_keys(spec: &Spec, args: Args<'_>) -> Vec<(usize, KeyFlags)> {
    if let Some(found) = getkeys::keys(spec, args) {
        return found;
    }
    let mut found = Vec::new();
    for keys in spec.keys.iter().filter(|keys| !keys.flags.has(KeyFlags::NOT_KEY)) {
        if let Some(positions) = keys.positions(args) {
            found.extend(positions.map(|at| (at, keys.flags)));
        }
    }
    found
}

/// How a command accesses the keys of one key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFlags(pub u16);

bitflags::bitflags! {
    impl KeyFlags: u16 {
        const RO = 1 << 0;
        const RW = 1 << 1;
        const OW = 1 << 2;
        const RM = 1 << 3;
        const ACCESS = 1 << 4;
        const UPDATE = 1 << 5;
        const INSERT = 1 << 6;
        const DELETE = 1 << 7;
        const NOT_KEY = 1 << 8;
        const INCOMPLETE = 1 << 9;
        const VARIABLE = 1 << 10;
    }
}

impl KeyFlags {
    pub const NAMES: &'static [(KeyFlags, &'static str)] = &[
        (KeyFlags::RO, "RO"),
        (KeyFlags::RW, "RW"),
        (KeyFlags::OW, "OW"),
        (KeyFlags::RM, "RM"),
        (KeyFlags::ACCESS, "access"),
        (KeyFlags::UPDATE, "update"),
        (KeyFlags::INSERT, "insert"),
        (KeyFlags::DELETE, "delete"),
        (KeyFlags::NOT_KEY, "not_key"),
        (KeyFlags::INCOMPLETE, "incomplete"),
        (KeyFlags::VARIABLE, "variable_flags"),
    ];

    pub const fn or(self, other: KeyFlags) -> KeyFlags {
        self.union(other)
    }

    pub const fn has(self, other: KeyFlags) -> bool {
        self.intersects(other)
    }
}

/// How to find the first key of a key specification (`begin_search` in Redis).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    Index(i16),
    /// The first key follows the keyword `word`. The search for it starts at argument `from` and runs backwards if
    /// `from` is negative.
    Keyword {
        word: &'static str,
        from: i16,
    },
    Unknown,
}

/// How to find the keys, starting from the `Begin` position (`find_keys` in Redis).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// Every `step`th argument up to `last` is a key. `last` counts from the first key or, if negative, from the end of
    /// the request. With a negative `last` and a `limit` of 2 or more, only `1/limit` of the remaining arguments are
    /// keys.
    Range {
        last: i16,
        step: i16,
        limit: i16,
    },
    /// Argument `count_at` holds the number of keys, and the keys start at `first`. Both are relative to the `Begin`
    /// position.
    KeyNum {
        count_at: i16,
        first: i16,
        step: i16,
    },
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    pub begin: Begin,
    pub find: Find,
    pub flags: KeyFlags,
}

impl KeySpec {
    /// One key at argument `index`.
    pub const fn one(index: i16, flags: KeyFlags) -> KeySpec {
        KeySpec::range(index, 0, 1, flags)
    }

    /// Builds a key specification for every `step`th argument from `index` to `last`. `last` counts from `index` or, if
    /// negative, from the end of the request.
    pub const fn range(index: i16, last: i16, step: i16, flags: KeyFlags) -> KeySpec {
        KeySpec { begin: Begin::Index(index), find: Find::Range { last, step, limit: 0 }, flags }
    }

    /// A key count at argument `index`, followed by that many keys.
    pub const fn numkeys(index: i16, flags: KeyFlags) -> KeySpec {
        KeySpec { begin: Begin::Index(index), find: Find::KeyNum { count_at: 0, first: 1, step: 1 }, flags }
    }

    pub const fn unknown(flags: KeyFlags) -> KeySpec {
        KeySpec { begin: Begin::Unknown, find: Find::Unknown, flags }
    }

    /// Returns true if this specification has a key count, and the request's count is zero or invalid.
    pub fn lacks_counted_keys(&self, args: Args<'_>) -> bool {
        matches!(self.find, Find::KeyNum { .. }) && self.positions(args).is_none_or(|positions| positions.len() == 0)
    }

    /// Returns the argument indices of this specification's keys, or `None` if the positions are unknown, the request
    /// ends before them or the arguments are malformed.
    pub(crate) fn positions(&self, args: Args<'_>) -> Option<impl ExactSizeIterator<Item = usize> + use<>> {
        let argc = args.len() as i64;
        let begin = match self.begin {
            Begin::Index(i) => i as i64,
            Begin::Keyword { word, from } => 1 + keyword_position(args, word, from)?,
            Begin::Unknown => return None,
        };
        if begin < 1 || begin >= argc {
            return None;
        }
        let (first, last, step) = match self.find {
            Find::Range { last, step, limit } => (begin, range_end(begin, last, limit, argc), step as i64),
            Find::KeyNum { count_at, first, step } => {
                let at = begin + count_at as i64;
                let count = redstart_base::num::parse_i64(args.opt(at as usize)?)?;
                let first = begin + first as i64;
                // Bound the count by the number of arguments, so that the multiplication below cannot overflow.
                if count < 0 || count > argc {
                    return None;
                }
                (first, first + (count - 1) * step as i64, step as i64)
            }
            Find::Unknown => return None,
        };
        if last >= argc || step <= 0 {
            return None;
        }
        Some((first as usize..(last + 1).max(0) as usize).step_by(step as usize))
    }
}

fn keyword_position(args: Args<'_>, word: &str, from: i16) -> Option<i64> {
    let argc = args.len() as i64;
    if from >= 0 {
        (from as i64..argc).find(|&i| args.is(i as usize, word))
    } else {
        (1..=argc + from as i64).rev().find(|&i| args.is(i as usize, word))
    }
}

fn range_end(begin: i64, last: i16, limit: i16, argc: i64) -> i64 {
    match (last, limit) {
        (0.., _) => begin + last as i64,
        (_, 0 | 1) => argc + last as i64,
        _ => begin + (argc - begin) / limit as i64 + last as i64,
    }
}
