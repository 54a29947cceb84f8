//! Decoding of sets: plain members, an intset or a listpack.
//!
//! Counterpart in C Redis: the set branches of `rdbLoadObject`.

use std::io::Read;

use redstart_base::num::MAX_DECIMAL_LEN;

use super::{PackedEncoding, check_element, initial_capacity, parse_groups, require_unique};
use crate::ds::intset::Intset;
use crate::ds::listpack::Reader;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::source::{Result, Source};
use crate::value::{DupFilter, Limits, Set};

const VALUE: &str = "Set";

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<Set> {
    match code {
        kind::SET => from_strings(source, limits),
        kind::SET_LISTPACK => from_listpack(source, limits),
        _ => {
            let ints = Intset::from_wire(source.string()?.bytes(&mut [0; MAX_DECIMAL_LEN]));
            let reason = "invalid header or contents";
            ints.map(|ints| Set::from_ints(ints, limits))
                .ok_or_else(|| source.error(Kind::CorruptEncoding { value: VALUE, encoding: "intset", reason }))
        }
    }
}

fn from_strings<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Set> {
    let count = source.count()?;
    let expected = initial_capacity(count);
    let (mut set, mut seen) = (None, DupFilter::new(expected.min(limits.set_max_listpack_entries)));
    for _ in 0..count {
        let text = source.string()?;
        let member = text.as_elem();
        let set = set.get_or_insert_with(|| Set::sized_like(member, expected, limits));
        let is_new = set.fill(member, &mut seen, limits);
        drop(text);
        check_element(source, VALUE, require_unique(is_new))?;
    }
    Ok(set.unwrap_or_default())
}

fn from_listpack<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Set> {
    let (text, mut digits) = (source.string()?, [0; MAX_DECIMAL_LEN]);
    let bytes = text.bytes(&mut digits);
    if let Some(set) = Reader::new(bytes).ok().and_then(|reader| Set::from_listpack(reader, limits)) {
        return Ok(set);
    }
    let (mut set, mut seen) = (Set::default(), DupFilter::new(0));
    let result = parse_groups(bytes, PackedEncoding::Listpack(VALUE), |[member]| {
        require_unique(set.fill(member, &mut seen, limits))
    });
    drop(text);
    result.map(|_| set).map_err(|kind| source.error(kind))
}
