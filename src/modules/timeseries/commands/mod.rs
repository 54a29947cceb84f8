//! The TS.* commands, and the specification defaults and lookups that they share.
//!
//! Counterpart in C Redis: `module.c` of RedisTimeSeries.

mod create;
pub(crate) mod multi;
mod options;
mod read;
mod reply;
mod rules;
mod write;

use redstart_store::call::{Call, Class, CmdError, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Keyspace, ValueGuard};

use super::series::Series;

/// The commands that need only the keyspace. Those of [`multi`] also need the label index.
pub(super) const ALL: &[DataCommand] = &[
    write::ADD,
    create::ALTER,
    create::CREATE,
    rules::CREATERULE,
    write::DECRBY,
    write::DEL,
    rules::DELETERULE,
    read::GET,
    write::INCRBY,
    read::INFO,
    write::MADD,
    read::RANGE,
    read::REVRANGE,
];

const ACL_FAST: Categories = Categories::TIMESERIES.or(Categories::FAST);
const UPDATE_KEY: KeyFlags = KeyFlags::RW.or(KeyFlags::UPDATE);

/// Defaults for a command that reads the key at argument 1.
const READ_SPEC: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    group: Group::Module,
    acl: Categories::TIMESERIES,
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::BASE
};

/// Defaults for a command that modifies the key at argument 1.
const WRITE_SPEC: Spec = Spec { flags: WRITE.or(DENYOOM), keys: &[KeySpec::one(1, UPDATE_KEY)], ..READ_SPEC };

const NO_KEY: CmdError = CmdError::Fixed("ERR TSDB: the key does not exist");

const fn event(name: &'static str) -> Event {
    Event::new(Class::MODULE, name)
}

fn open<'a>(ks: &'a mut Keyspace, key: &'a [u8], call: &mut Call<'_>) -> Result<ValueGuard<'a, Series>, CmdError> {
    ks.write_typed::<Series>(key, call)?.ok_or(NO_KEY)
}
