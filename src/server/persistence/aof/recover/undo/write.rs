//! `Write`: a command of the AOF, with its keys.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::Argv;
use redstart_store::call::{Args, RemovalMark};
use redstart_store::keyspace::ValueBuf;
use redstart_store::spec::{Group, KeyFlags, Spec, Undo, extract_keys};
use redstart_store::value::{ValueRef, View};

use super::dataset::{Dataset, Key};
use crate::commands::specs;

/// Returns the mark of a removal. Any other command has none.
pub(super) fn mark_of(spec: &Spec, args: Args<'_>) -> Option<RemovalMark> {
    spec.undo.is_removal().then(|| RemovalMark::of(args.get(0)))?
}

pub(super) fn srem_spec() -> &'static Spec {
    specs::all().find(|spec| spec.name == "srem").expect("SREM is a command")
}

pub(super) struct Write<'a> {
    pub spec: &'static Spec,
    pub db: u64,
    pub args: Args<'a>,
    /// The keys that it only reads, followed by those that it may change.
    pub keys: Vec<Key>,
    read_only_keys: usize,
}

impl<'a> Write<'a> {
    pub fn new(spec: &'static Spec, db: u64, args: Args<'a>) -> Write<'a> {
        let mut positions = extract_keys(spec, args);
        positions.sort_by_key(|(_, flags)| !flags.has(KeyFlags::RO));
        let read_only_keys = positions.iter().filter(|(_, flags)| flags.has(KeyFlags::RO)).count();
        let mut keys: Vec<Key> = positions.iter().map(|(at, _)| Key { db, name: args.get(*at).into() }).collect();
        let db_at = |at| args.opt(at).and_then(num::parse_u64).unwrap_or(db);
        match spec.undo {
            Undo::Move => keys.push(Key { db: db_at(2), name: args.get(1).into() }),
            Undo::Copy => keys[1].db = (3..args.len()).rfind(|at| args.is(*at, "DB")).map_or(db, |at| db_at(at + 1)),
            _ => {}
        }
        Write { spec, db, args, keys, read_only_keys }
    }

    pub fn changed_keys(&self) -> &[Key] {
        &self.keys[self.read_only_keys..]
    }

    /// Returns true if the effect on each key does not depend on the other keys.
    pub fn has_independent_keys(&self) -> bool {
        matches!(self.spec.undo, Undo::DeleteKeys | Undo::SetKeys { .. })
    }

    /// Returns the arguments that may be hash fields.
    pub fn fields(&self) -> Vec<&'a [u8]> {
        if self.spec.group == Group::Hash { self.args.from(2).collect() } else { Vec::new() }
    }

    pub fn has_option(&self, first: usize, option: &str) -> bool {
        (first..self.args.len()).any(|at| self.args.is(at, option))
    }

    /// Returns the expire time in `data` of the one key or hash field that this write deletes.
    pub fn expire_time(&self, data: &Dataset) -> Option<Millis> {
        match (self.spec.undo, self.args.len()) {
            (Undo::DeleteKeys, 2) => data.expire_time(&self.keys[0]),
            (Undo::RemoveElements, 3) => data.field_expire_time(&self.keys[0], self.args.get(2)),
            _ => None,
        }
    }

    /// Returns true if an expiry has caused this write. Without a mark, that is assumed if the TTL ends before `time`.
    pub fn is_expiry(&self, actual: &Dataset, time: Millis) -> bool {
        match mark_of(self.spec, self.args) {
            Some(mark) => mark == RemovalMark::Expiry,
            None => self.expire_time(actual).is_some_and(|at| at < time),
        }
    }

    /// If this write stands for an SPOP of a whole set, returns the SREM of the members that the set has in `actual`.
    pub fn as_srem(&self, actual: &Dataset) -> Option<Argv> {
        mark_of(self.spec, self.args).filter(|mark| *mark == RemovalMark::EmptiedSet && self.args.len() == 2)?;
        let mut buffer = ValueBuf::new();
        let View::Object(ValueRef::Set(set)) = actual.get(&self.keys[0])?.view(&mut buffer) else { return None };
        let mut argv = Argv::from_args(&[b"SREM", self.args.get(1)]);
        set.iter().for_each(|member| argv.push(member.to_bytes(&mut Default::default())));
        Some(argv)
    }

    /// If this write has the form in which the AOF records a float sum, returns the command that reads that sum.
    pub fn read_of_sum(&self) -> Option<Vec<&'a [u8]>> {
        let words: Vec<&[u8]> = self.args.from(1).take(7).collect();
        let (read, sum): (Vec<&[u8]>, _) = match (self.spec.undo, &words[..]) {
            (Undo::SetString, &[key, sum, b"KEEPTTL"]) => (vec![b"GET", key], sum),
            (Undo::SetFields, &[key, b"KEEPTTL", b"FIELDS", b"1", field, sum]) => (vec![b"HGET", key, field], sum),
            (Undo::SetFields, &[key, field, sum, repeated, _]) if repeated == field => (vec![b"HGET", key, field], sum),
            _ => return None,
        };
        str::from_utf8(sum).is_ok_and(|sum| sum.parse::<f64>().is_ok()).then_some(read)
    }
}
