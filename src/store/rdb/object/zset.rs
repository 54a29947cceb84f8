//! Decoding of sorted sets: members with decimal or binary scores, a ziplist or a listpack.
//!
//! Invariants: no score is NaN.
//!
//! Counterpart in C Redis: the sorted set branches of `rdbLoadObject`.

use std::io::Read;

use redstart_base::float;
use redstart_base::num::MAX_DECIMAL_LEN;

use super::{
    ODD_ELEMENT_COUNT, PackedEncoding, check_element, initial_capacity, packed_pairs, parse_groups, require_unique,
};
use crate::ds::element::Elem;
use crate::ds::listpack::Reader;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::packed::ParseResult;
use crate::rdb::source::{Result, Source};
use crate::value::zset::ZsetBuilder;
use crate::value::{Limits, Zset};

const VALUE: &str = "Zset";
const INVALID_SCORE: &str = "a score that is not a number";

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<Zset> {
    if matches!(code, kind::ZSET | kind::ZSET_2) {
        let (count, mut member) = (source.count()?, Vec::new());
        // Build the large encoding first and convert to a listpack afterwards, as Redis 7.0 does. Clients can observe
        // the difference, because the listpack encoding turns a score of -0 into 0.
        let mut filling = ZsetBuilder::new(Zset::new_tree(initial_capacity(count), limits), 0);
        for _ in 0..count {
            source.string()?.store(&mut member);
            let score = if code == kind::ZSET_2 { f64::from_le_bytes(source.array()?) } else { decimal_score(source)? };
            check_element(source, VALUE, add(&mut filling, Elem::Str(&member), score, limits))?;
        }
        let mut zset = filling.finish();
        zset.pack_if_small(limits);
        return Ok(zset);
    }
    // When a ziplist or listpack is loaded, only the member count limit applies, not the member length limit.
    let limits = &Limits { zset_max_listpack_value: usize::MAX, ..*limits };
    if code == kind::ZSET_LISTPACK {
        return from_listpack(source, limits);
    }
    let mut filling = ZsetBuilder::new(Zset::new(), 0);
    packed_pairs(source, PackedEncoding::Ziplist(VALUE), |member, score| {
        add_printed(&mut filling, member, score, limits)
    })?;
    Ok(filling.finish())
}

fn from_listpack<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Zset> {
    let (text, mut digits) = (source.string()?, [0; MAX_DECIMAL_LEN]);
    let bytes = text.bytes(&mut digits);
    if let Some(zset) = Reader::new(bytes).ok().and_then(|reader| Zset::from_sorted_listpack(reader, limits)) {
        return Ok(zset);
    }
    let (encoding, mut filling) = (PackedEncoding::Listpack(VALUE), ZsetBuilder::new(Zset::new(), 0));
    let are_pairs = parse_groups(bytes, encoding, |[member, score]| add_printed(&mut filling, member, score, limits));
    drop(text);
    let are_pairs = are_pairs.map_err(|kind| source.error(kind))?;
    if are_pairs { Ok(filling.finish()) } else { encoding.corrupt(source, ODD_ELEMENT_COUNT) }
}

fn add(filling: &mut ZsetBuilder, member: Elem<'_>, score: f64, limits: &Limits) -> ParseResult<()> {
    if score.is_nan() { Err(INVALID_SCORE) } else { require_unique(filling.add(member, score, limits)) }
}

#[inline(always)]
fn add_printed(filling: &mut ZsetBuilder, member: Elem<'_>, score: Elem<'_>, limits: &Limits) -> ParseResult<()> {
    require_unique(filling.add_serialized(member, score, limits).ok_or(INVALID_SCORE)?)
}

/// Reads a score stored as a length byte and decimal digits. Length 253 means NaN, and 254 and 255 mean positive and
/// negative infinity.
fn decimal_score<R: Read>(source: &mut Source<R>) -> Result<f64> {
    let score = match source.byte()? {
        253 => None,
        254 => Some(f64::INFINITY),
        255 => Some(f64::NEG_INFINITY),
        len => float::parse_f64(source.slice(usize::from(len))?),
    };
    match score {
        Some(score) => Ok(score),
        None => source.fail(Kind::BadElements { value: VALUE, encoding: "value", reason: INVALID_SCORE }),
    }
}
