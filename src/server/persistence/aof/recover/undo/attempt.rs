//! `Attempt`, one run of `redis-cli --undo`, and the mark by which a later run recognizes its writes.
//!
//! RESTORE accepts IDLETIME repeatedly, and only the last value counts. The first RESTORE of each transaction carries the
//! description of the attempt in the other values. The mark thus reaches every AOF of the shard, but no dataset.
//! Once the AOF has that description, a RESTORE outside a transaction carries only the attempt's number.

use std::ops::Range;

use redstart_base::{crc64, num};
use redstart_store::call::Args;
use redstart_store::spec::{Spec, Undo, extract_keys};

use super::super::units::ExecutionUnit;
use super::Request;
use super::lateness::MAX_STALL_SECONDS;
use super::listing::counted_spec;
use super::request::matches;
use crate::exec::registry::Registry;

/// The number of arguments in `RESTORE key ttl payload`.
const PLAIN_ARGS: usize = 4;
/// Precedes the checksum and the pattern in a description. The hashes of commands are smaller.
const SEPARATOR: i64 = 1 << 31;
/// Each number of a pattern has this many of its bytes, after a byte 1 that shows where they begin.
const BYTES_PER_NUMBER: usize = 7;
/// The name that stands for a full sync among the selected commands.
pub(super) const SYNC: &str = "sync";

pub(super) enum Mark {
    Description(Attempt),
    Number(i64),
}

impl Mark {
    /// Returns the mark of `unit`, if an attempt has written it.
    pub fn of(unit: &ExecutionUnit<'_>) -> Option<Mark> {
        unit.commands.iter().find_map(|(_, argv)| Mark::parse(Args::of(argv)))
    }

    fn parse(args: Args<'_>) -> Option<Mark> {
        if !args.is(0, "RESTORE") {
            return None;
        }
        let first = (PLAIN_ARGS..args.len()).find(|at| args.is(*at, "IDLETIME"))?;
        let value_at = |at| args.opt(at + 1).filter(|_| args.is(at, "IDLETIME")).and_then(num::parse_i64);
        let values = (first..args.len()).step_by(2).map(value_at).collect::<Option<Vec<i64>>>()?;
        match values[..] {
            [id, 0] => Some(Mark::Number(id)),
            [id, reverts, from, until, ref rest @ .., 0] => {
                let mut parts = rest.splitn(2, |value| *value == SEPARATOR);
                let commands = parts.next()?.to_vec();
                let bytes_of = |number: &i64| number.to_be_bytes().into_iter().skip_while(|byte| *byte == 0).skip(1);
                let (checksum, numbers) = parts.next().and_then(<[i64]>::split_first).unzip();
                let pattern = numbers.map(|numbers| numbers.iter().flat_map(bytes_of).collect());
                let checksum = checksum.copied().unwrap_or(0);
                Some(Mark::Description(Attempt { id, reverts, seconds: from..until, commands, pattern, checksum }))
            }
            _ => None,
        }
    }

    /// Returns the arguments to append to a RESTORE.
    pub fn arguments(&self) -> Vec<Vec<u8>> {
        let values = match self {
            Mark::Number(id) => vec![*id, 0],
            Mark::Description(Attempt { id, reverts, seconds, commands, pattern, checksum }) => {
                let number_of = |bytes: &[u8]| bytes.iter().fold(1, |number, byte| number << 8 | i64::from(*byte));
                let chunks = pattern.iter().flat_map(|pattern| pattern.chunks(BYTES_PER_NUMBER));
                let numbers: Vec<i64> = chunks.map(number_of).collect();
                [&[*id, *reverts, seconds.start, seconds.end], &commands[..], &[SEPARATOR, *checksum], &numbers, &[0]]
                    .concat()
            }
        };
        values.iter().flat_map(|value| [b"IDLETIME".to_vec(), value.to_string().into_bytes()]).collect()
    }
}

#[derive(Clone, Default)]
pub(super) struct Attempt {
    /// The Unix time of its start in milliseconds.
    pub id: i64,
    /// The attempt that this one reverts, or 0. Both have the same `seconds` and `commands`.
    pub reverts: i64,
    /// The Unix times of the mistake.
    pub seconds: Range<i64>,
    /// The hashes of the names of the mistaken commands, or none for all commands.
    commands: Vec<i64>,
    /// `None` if it is unknown, as in the marks of 0.7.0.
    pub pattern: Option<Vec<u8>>,
    /// Identifies the selected writes. On another node, the same seconds may have others.
    pub checksum: i64,
}

fn hash(name: &str) -> i64 {
    (crc64::update(0, name.as_bytes()) >> 33) as i64
}

impl Attempt {
    pub fn new(request: &Request, seconds: Range<i64>, commands: &[&str]) -> Attempt {
        let pattern = Some(request.filter.pattern.clone().unwrap_or(b"*".to_vec()));
        let commands = commands.iter().copied().map(hash).collect();
        Attempt { id: request.attempt, reverts: 0, seconds, commands, pattern, checksum: 0 }
    }

    /// Returns an attempt of which only the number is known.
    pub fn unknown(id: i64) -> Attempt {
        Attempt { id, ..Attempt::default() }
    }

    pub fn is_for_sync(&self) -> bool {
        self.commands == [hash(SYNC)]
    }

    /// Returns true if the key matches the pattern, or if that is unknown.
    pub fn has_key(&self, key: &[u8]) -> bool {
        matches(self.pattern.as_deref(), key)
    }

    /// Returns true if the attempt has selected this command in this second.
    pub fn selects(&self, second: i64, name: &str) -> bool {
        let container = name.split_once('|').map_or(name, |(container, _)| container);
        let is_named = || self.commands.contains(&hash(name)) || self.commands.contains(&hash(container));
        self.seconds.contains(&second) && (self.commands.is_empty() || is_named())
    }

    /// Returns `checksum` after adding the commands of `unit` that the attempt selects.
    pub fn extend_checksum(&self, checksum: i64, registry: &Registry, unit: &ExecutionUnit<'_>) -> i64 {
        let Some(time) = unit.time.filter(|time| self.seconds.contains(time) && Mark::of(unit).is_none()) else {
            return checksum;
        };
        unit.commands.iter().fold(checksum, |checksum, (db, argv)| {
            let args = Args::of(argv);
            let is_selected = |spec: &&Spec| {
                let has_key = || extract_keys(spec, args).iter().any(|(at, _)| self.has_key(args.get(*at)));
                // A replica may record this command twice.
                let is_comparable = spec.name != "xgroup|setid";
                is_comparable && self.selects(time, spec.name) && (has_key() || matches!(spec.undo, Undo::Flush { .. }))
            };
            let Some(spec) = counted_spec(registry, args).filter(is_selected) else { return checksum };
            let start = crc64::update(!checksum as u64 ^ db, spec.name.as_bytes());
            (args.from(1).fold(start, crc64::update) >> 1) as i64
        })
    }

    /// Returns the attempt of `request`, which reverts this one.
    pub fn reverted_by(self, request: &Request) -> Attempt {
        Attempt { reverts: self.id, commands: self.commands, ..Attempt::new(request, self.seconds, &[]) }
    }

    /// Returns true if this attempt reverts `earlier`, or an attempt for the same mistake that has preceded `earlier`.
    pub fn takes_back(&self, earlier: &Attempt) -> bool {
        let has_followed = (1..earlier.id).contains(&self.reverts) && earlier.reverts == 0;
        self.reverts == earlier.id || has_followed && self.has_same_mistake(earlier)
    }

    /// Returns true if the two attempts differ at most in their patterns.
    pub fn has_same_selection(&self, other: &Attempt) -> bool {
        self.seconds == other.seconds && self.commands == other.commands
    }

    /// Returns true if `other` seems to have selected the same writes on a node that has them at slightly other times.
    pub fn has_same_writes(&self, other: &Attempt) -> bool {
        let is_near = (self.seconds.start - other.seconds.start).abs() <= MAX_STALL_SECONDS;
        is_near && self.commands == other.commands && self.checksum == other.checksum
    }

    /// Returns true if both attempts have a second and a command in common.
    pub fn has_same_mistake(&self, other: &Attempt) -> bool {
        let shares_second = self.seconds.start < other.seconds.end && other.seconds.start < self.seconds.end;
        let has_all_commands = self.commands.is_empty() || other.commands.is_empty();
        shares_second && (has_all_commands || self.commands.iter().any(|hash| other.commands.contains(hash)))
    }
}
