//! Where the keys of a request are, and what the command does with them.
//!
//! *Duty:* the key specifications of a command, and [`extract_keys`], which reads a request by them. The rights of users,
//! client-side caching and COMMAND GETKEYS ask it. *Invariant:* what it finds are the keys that the command itself takes
//! (`tests/commands/keys.rs` compares them). *Counterpart in C Redis:* `keySpec`, `getKeysFromCommandWithSpecs` in
//! `db.c`.

use super::{Spec, getkeys};
use crate::call::Args;

/// Where the keys are, with what is done to each; nothing when the arguments are malformed.
pub fn extract_keys(spec: &Spec, args: Args<'_>) -> Vec<(usize, KeyFlags)> {
    if let Some(found) = getkeys::keys(spec, args) {
        return found;
    }
    let mut found = Vec::new();
    for keys in spec.keys.iter().filter(|keys| !keys.flags.has(KeyFlags::NOT_KEY)) {
        match keys.positions(args) {
            Some(positions) if !positions.is_empty() => {
                found.extend(positions.into_iter().map(|at| (at, keys.flags)));
            }
            // The word may be left out; and what cannot be known beforehand is left out here.
            _ if !matches!(keys.begin, Begin::Index(_)) => {}
            _ => return Vec::new(),
        }
    }
    found
}

/// What a command does with the keys of one key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFlags(pub u16);

impl std::ops::BitOr for KeyFlags {
    type Output = KeyFlags;
    fn bitor(self, other: KeyFlags) -> KeyFlags {
        self.or(other)
    }
}

impl KeyFlags {
    pub const RO: KeyFlags = KeyFlags(1 << 0);
    pub const RW: KeyFlags = KeyFlags(1 << 1);
    pub const OW: KeyFlags = KeyFlags(1 << 2);
    pub const RM: KeyFlags = KeyFlags(1 << 3);
    pub const ACCESS: KeyFlags = KeyFlags(1 << 4);
    pub const UPDATE: KeyFlags = KeyFlags(1 << 5);
    pub const INSERT: KeyFlags = KeyFlags(1 << 6);
    pub const DELETE: KeyFlags = KeyFlags(1 << 7);
    pub const NOT_KEY: KeyFlags = KeyFlags(1 << 8);
    pub const INCOMPLETE: KeyFlags = KeyFlags(1 << 9);
    pub const VARIABLE: KeyFlags = KeyFlags(1 << 10);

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
        KeyFlags(self.0 | other.0)
    }

    pub const fn has(self, other: KeyFlags) -> bool {
        self.0 & other.0 != 0
    }
}

/// Where the keys begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    Index(i16),
    /// Behind this word, looked for from argument `from` on (backwards when negative).
    Keyword {
        word: &'static str,
        from: i16,
    },
    Unknown,
}

/// How the keys go on from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// Up to `last` (relative to the first key; negative: from the end), every `step`th; with a negative `last`,
    /// `limit` of 2 or more takes only that fraction of the rest.
    Range {
        last: i16,
        step: i16,
        limit: i16,
    },
    /// Argument `count_at` (relative) holds the number of keys, which start at `first` (relative).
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

    /// Keys from argument `index` to `last` (relative, or from the end when negative).
    pub const fn range(index: i16, last: i16, step: i16, flags: KeyFlags) -> KeySpec {
        KeySpec { begin: Begin::Index(index), find: Find::Range { last, step, limit: 0 }, flags }
    }

    /// A count at argument `index`, the keys behind it.
    pub const fn numkeys(index: i16, flags: KeyFlags) -> KeySpec {
        KeySpec { begin: Begin::Index(index), find: Find::KeyNum { count_at: 0, first: 1, step: 1 }, flags }
    }

    pub const fn unknown(flags: KeyFlags) -> KeySpec {
        KeySpec { begin: Begin::Unknown, find: Find::Unknown, flags }
    }

    /// The argument indices of this specification's keys; `None` when they cannot be known or the arguments are
    /// malformed.
    pub fn positions(&self, args: Args<'_>) -> Option<Vec<usize>> {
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
                let count = crate::base::num::parse_i64(args.opt(at as usize)?)?;
                let first = begin + first as i64;
                // No count can exceed the arguments there are; checked before it is multiplied.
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
        Some((first..=last).step_by(step as usize).map(|i| i as usize).collect())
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
