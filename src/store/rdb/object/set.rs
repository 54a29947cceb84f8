//! Decoding of sets: plain members, an intset or a listpack.
//!
//! Counterpart in C Redis: the set branches of `rdbLoadObject`.

use std::io::Read;

use redstart_base::num::MAX_DECIMAL_LEN;

use super::{PackedEncoding, each_string, initial_capacity, packed_elements, require_unique};
use crate::ds::element::Elem;
use crate::ds::intset::Intset;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::source::{Result, Source};
use crate::value::{DupFilter, Limits, Set};

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<Set> {
    let mut set = Set::default();
    match code {
        kind::SET => {
            let count = source.count()?;
            let mut seen = DupFilter::new(initial_capacity(count).min(limits.set_max_listpack_entries));
            set = Set::sized(initial_capacity(count), limits);
            each_string(source, count, "Set", |member| require_unique(set.fill(Elem::Str(member), &mut seen, limits)))?;
        }
        kind::SET_LISTPACK => {
            let mut seen = DupFilter::new(0);
            packed_elements(source, PackedEncoding::Listpack("Set"), |member| {
                require_unique(set.fill(member, &mut seen, limits))
            })?
        }
        _ => {
            let mut digits = [0; MAX_DECIMAL_LEN];
            let ints = Intset::from_wire(source.string()?.bytes(&mut digits));
            match ints {
                Some(ints) => return Ok(Set::from_ints(ints, limits)),
                None => {
                    let reason = "invalid header or contents";
                    return source.fail(Kind::CorruptEncoding { value: "Set", encoding: "intset", reason });
                }
            }
        }
    }
    Ok(set)
}
