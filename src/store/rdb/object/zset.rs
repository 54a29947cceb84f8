//! Decoding of sorted sets: members with decimal or binary scores, a ziplist or a listpack.
//!
//! Invariants: no score is NaN.
//!
//! Counterpart in C Redis: the sorted set branches of `rdbLoadObject`.

use std::io::Read;

use redstart_base::float;

use super::{
    ODD_ELEMENT_COUNT, PackedEncoding, check_element, initial_capacity, listpack, packed_pairs, require_unique,
};
use crate::ds::element::Elem;
use crate::ds::pack::ForwardListpack;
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

/// Decodes a sorted set that was saved as a listpack. This specialized loop keeps each member and score in registers,
/// and is an eighth faster than `packed_pairs`.
fn from_listpack<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Zset> {
    let (encoding, mut fault) = (PackedEncoding::Listpack(VALUE), Ok(()));
    let (filling, are_pairs) = listpack(source, VALUE, |mut reader| {
        let mut filling = ZsetBuilder::new(
            Zset::Packed(ForwardListpack::with_capacity(reader.bytes_left())),
            reader.capacity_hint() / 2,
        );
        while let Some(member) = reader.read()? {
            let Some(score) = reader.read()? else { return Ok((filling, false)) };
            fault = fault.and_then(|()| add_printed(&mut filling, member, score, limits));
        }
        Ok((filling, true))
    })?;
    fault.or_else(|reason| encoding.bad_element(source, reason))?;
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
