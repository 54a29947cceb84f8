//! HyperLogLog commands.
//!
//! This file has the family's command table and checks that a string is a HyperLogLog. `value::hll` implements the
//! registers and their encodings.
//!
//! Invariants: the rest of the server treats a HyperLogLog as an ordinary string.
//!
//! Counterpart in C Redis: the commands in `hyperloglog.c`.

use super::spec::*;
use crate::call::{Class, CmdError, Event};
use crate::keyspace::View;
use crate::value::hll::{self, Corrupt, Encoding};

mod count;
mod debug;

pub const COMMANDS: &[DataCommand] = &[count::PFADD, count::PFCOUNT, debug::PFDEBUG, count::PFMERGE, debug::PFSELFTEST];

/// Defaults for the command table entries of the HyperLogLog commands.
const HLL_SPEC: Spec = Spec { acl: Categories::HYPERLOGLOG, group: Group::HyperLogLog, since: "2.8.9", ..Spec::BASE };

/// The keyspace event of both PFADD and PFMERGE.
const ADDED: Event = Event::new(Class::STRING, "pfadd");

const CORRUPT: CmdError = CmdError::Fixed("INVALIDOBJ Corrupted HLL object detected");

impl From<Corrupt> for CmdError {
    fn from(_: Corrupt) -> CmdError {
        CORRUPT
    }
}

/// Returns the bytes and the encoding of a value, or an error if the value has no valid HyperLogLog header.
fn hll_of(value: View<'_>) -> Result<(&[u8], Encoding), CmdError> {
    const INVALID: CmdError = CmdError::Fixed("WRONGTYPE Key is not a valid HyperLogLog string value.");
    match value {
        View::Str(bytes) => hll::encoding(bytes).map(|encoding| (bytes, encoding)).ok_or(INVALID),
        View::Int(_) => Err(INVALID),
        View::Object(_) => Err(CmdError::WrongType),
    }
}
