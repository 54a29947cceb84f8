//! `Databases`: the databases that a selector may use, and the databases that a request needs.
//!
//! Counterpart in C Redis: none. The rules `db=`, `alldbs` and `resetdbs` come from Valkey 9.1.

use std::collections::BTreeSet;

use redstart_base::num;

use super::selector::{Denied, RuleError};
use crate::call::{Args, DbId};
use crate::spec::{Categories, KeyFlags, Spec};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Databases {
    All,
    Only(BTreeSet<DbId>),
}

/// Where a request runs.
#[derive(Clone, Copy, Debug)]
pub struct DbContext {
    pub selected: DbId,
    /// The number of databases that a client can select.
    pub count: usize,
}

/// A database that a request accesses.
#[derive(Clone, Copy, Debug)]
pub struct DbArg {
    /// Index of the argument that names the database, or 0 if the command uses it without naming it.
    pub(crate) at: usize,
    pub(crate) db: DbId,
}

impl Databases {
    /// Parses the list after `db=`.
    pub(super) fn parse(list: &[u8]) -> Result<Databases, RuleError> {
        let parse_one = |word: &[u8]| {
            let digits = word.trim_prefix(b"-");
            if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
                return Err(RuleError::Syntax);
            }
            let number = String::from_utf8_lossy(word).parse::<i32>().ok().and_then(|n| u32::try_from(n).ok());
            number.map(DbId).ok_or(RuleError::DatabaseOutOfRange)
        };
        list.split(|byte| *byte == b',').map(parse_one).collect::<Result<_, _>>().map(Databases::Only)
    }

    pub(crate) fn allows(&self, db: DbId) -> bool {
        match self {
            Databases::All => true,
            Databases::Only(allowed) => allowed.contains(&db),
        }
    }

    pub(super) fn check(&self, needed: &[DbArg]) -> Result<(), Denied> {
        needed.iter().find(|arg| !self.allows(arg.db)).map_or(Ok(()), |arg| Err(Denied::Database(arg.at)))
    }

    /// Returns the rule that grants these databases, or `None` if there are none.
    pub fn rule(&self) -> Option<String> {
        match self {
            Databases::All => Some("alldbs".to_owned()),
            Databases::Only(allowed) if allowed.is_empty() => None,
            Databases::Only(allowed) => {
                Some(format!("db={}", allowed.iter().map(|db| db.0.to_string()).collect::<Vec<_>>().join(",")))
            }
        }
    }
}

/// The commands that read or delete keys in every database.
const USE_ALL_DATABASES: [&str; 7] = [
    "flushall",
    "trimslots",
    "cluster|flushslot",
    "cluster|migrateslots",
    "cluster|cancelslotmigrations",
    "cluster|migration",
    "cluster|syncslots",
];

impl DbContext {
    /// Returns the database that `word` names, or `None` if there is no such database.
    pub fn named(self, word: &[u8]) -> Option<DbId> {
        let number = u32::try_from(num::parse_i64(word)?).ok()?;
        ((number as usize) < self.count).then_some(DbId(number))
    }

    /// Returns the databases that a request accesses. An argument that names no database is left for the command to
    /// reject.
    pub fn needed_by(self, spec: &Spec, args: Args<'_>) -> Vec<DbArg> {
        if USE_ALL_DATABASES.contains(&spec.name) {
            return (0..self.count as u32).map(|number| DbArg { at: 0, db: DbId(number) }).collect();
        }
        let (positions, uses_selected) = match spec.name {
            "select" => (vec![1], false),
            "swapdb" => (vec![1, 2], false),
            "exec" => (Vec::new(), args.len() > 1),
            "move" => (vec![2], true),
            "copy" => ((4..args.len()).filter(|at| args.is(at - 1, "DB")).collect(), true),
            _ => (Vec::new(), accesses_data(spec)),
        };
        let named = positions.into_iter().filter_map(|at| Some(DbArg { at, db: self.named(args.opt(at)?)? }));
        named.chain(uses_selected.then_some(DbArg { at: 0, db: self.selected })).collect()
    }
}

fn accesses_data(spec: &Spec) -> bool {
    matches!(spec.name, "cluster|getkeysinslot" | "cluster|countkeysinslot")
        || spec.categories().has(Categories::KEYSPACE | Categories::READ | Categories::WRITE)
        || spec.keys.iter().any(|keys| !keys.flags.has(KeyFlags::NOT_KEY))
}
