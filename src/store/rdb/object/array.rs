//! Decoding of arrays.
//!
//! ```text
//! 28       count, cursor, (index tag value)...     the numbers are lengths
//! cursor   0, or 1 and the index that ARINSERT or ARRING wrote last
//! value    tag 0: string; 1: i64; 2: f64; 3: string of at most 7 bytes
//! ```
//!
//! Counterpart in C Redis: the `RDB_TYPE_ARRAY` branch of `rdbLoadObject`.

use std::io::Read;

use redstart_base::num::IntBuf;

use super::{Kind, check_element, require_unique};
use crate::ds::element::Elem;
use crate::rdb::format::array_tag;
use crate::rdb::source::{Result, Source};
use crate::value::array::{self, Array, MAX_INDEX};

pub(super) fn decode<R: Read>(source: &mut Source<R>) -> Result<Array> {
    let mut array = Array::default();
    let count = source.count()?;
    match source.length()? {
        0 => {}
        1 => array.set_cursor(Some(index(source)?)),
        _ => return source.fail(Kind::BadValue("the cursor flag of an array is neither 0 nor 1")),
    }
    for _ in 0..count {
        let index = index(source)?;
        let is_new = match source.length()? {
            array_tag::INT => array.set(index, Elem::Int(i64::from_le_bytes(source.array()?))),
            array_tag::DOUBLE => {
                array.set(index, Elem::Str(&array::format_double(f64::from_le_bytes(source.array()?))))
            }
            array_tag::STRING | array_tag::SHORT_STRING => {
                array.set(index, Elem::parse(source.string()?.bytes(&mut IntBuf::default())))
            }
            _ => return source.fail(Kind::BadValue("an array element has an unknown tag")),
        };
        check_element(source, "Array", require_unique(is_new))?;
    }
    Ok(array)
}

fn index<R: Read>(source: &mut Source<R>) -> Result<u64> {
    match source.length()? {
        index @ ..=MAX_INDEX => Ok(index),
        _ => source.fail(Kind::BadValue("an array index is out of range")),
    }
}
