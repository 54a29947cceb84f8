//! Direct conversion of the listpack in an RDB file or a DUMP payload to a packed sorted set.
//!
//! The members are copied without being decoded, unless two scores are equal.
//!
//! Invariants: the result equals that of `ZsetBuilder`, which handles all input that this module declines.

use redstart_base::num::digits10_i64;

use super::{PACK_BYTES_MAX, Zset, score};
use crate::ds::element::{self, DigitBuf, Elem};
use crate::ds::listpack::Reader;
use crate::ds::pack::ForwardListpack;
use crate::value::{DupFilter, Limits};

impl Zset {
    /// Converts a listpack of members and printed scores. The length of the members is not limited. Returns `None` if
    /// the listpack is invalid, unsorted or too large for the packed encoding, or if it contains a duplicate.
    pub(crate) fn from_sorted_listpack(mut reader: Reader<'_>, limits: &Limits) -> Option<Zset> {
        let members = reader.capacity_hint() / 2;
        // A score can be longer than its text, but a pair never doubles in size.
        if members > limits.zset_max_listpack_entries || reader.bytes_left() >= PACK_BYTES_MAX / 2 {
            return None;
        }
        let mut packed = ForwardListpack::with_capacity(reader.bytes_left()).into_bytes();
        let (start, mut seen, mut last) = (packed.len(), DupFilter::new(members), None);
        for _ in 0..members {
            let (at, mut buf) = (packed.len(), [0; 8]);
            let is_new = seen.insert_hash(limits.seed.quick_hash(reader.copy_to(&mut packed).ok()??))
                || !element::contains_encoded(&packed[start..at], &packed[at..], 2);
            let (score, encoded) = score::from_printed(reader.read().ok()??, &mut buf)?;
            let is_sorted = match last {
                Some((last_at, last)) if last >= score => last <= score && precedes(&packed[last_at..], &packed[at..]),
                _ => true,
            };
            if !(is_new && is_sorted) {
                return None;
            }
            element::encode(&mut packed, encoded);
            last = Some((at, score));
        }
        reader.read().ok()?.is_none().then(|| Zset::Packed(ForwardListpack::with_count(packed, 2 * members)))
    }
}

/// Returns true if the first element of the run `one` sorts before that of `other`, when both are compared as strings.
fn precedes(one: &[u8], other: &[u8]) -> bool {
    match [one, other].map(|run| element::decode(run).expect("the member has been validated").0) {
        [Elem::Int(one @ 0..), Elem::Int(other @ 0..)] => {
            // Numbers compare like their digits once the shorter one is padded with zeros. A prefix sorts first.
            let lens = (digits10_i64(one), digits10_i64(other));
            let padded = |number: i64, len| (number as u64 * 10u64.pow((lens.0.max(lens.1) - len) as u32), len);
            padded(one, lens.0) < padded(other, lens.1)
        }
        [one, other] => one.to_bytes(&mut DigitBuf::default()) < other.to_bytes(&mut DigitBuf::default()),
    }
}
