//! Sets: members, an intset, or a listpack.
//!
//! *Counterpart in C Redis:* the set branches of `rdbLoadObject`.

use std::io::Read;

use super::{Form, expected, once, packed_text, texts};
use crate::base::num::MAX_DECIMAL_LEN;
use crate::ds::element::Elem;
use crate::ds::intset::Intset;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::source::{Result, Source};
use crate::value::{Limits, Seen, Set};

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<Set> {
    let mut set = Set::default();
    match code {
        kind::SET => {
            let count = source.count()?;
            let mut seen = Seen::new(expected(count).min(limits.set_max_listpack_entries));
            set = Set::sized(expected(count), limits);
            texts(source, count, "Set", |member| once(set.fill(Elem::Str(member), &mut seen, limits)))?;
        }
        kind::SET_LISTPACK => {
            let mut seen = Seen::new(0);
            packed_text(source, Form::Listpack("Set"), |member| once(set.fill(member, &mut seen, limits)))?
        }
        _ => {
            let mut digits = [0; MAX_DECIMAL_LEN];
            let ints = Intset::from_wire(source.text()?.bytes(&mut digits));
            match ints {
                Some(ints) => return Ok(Set::from_ints(ints, limits)),
                None => {
                    let reason = "it is damaged";
                    return source.fail(Kind::BadForm { value: "Set", form: "intset", reason });
                }
            }
        }
    }
    Ok(set)
}
