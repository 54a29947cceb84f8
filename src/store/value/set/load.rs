//! Shortcuts for loading a small set from an RDB file or a DUMP payload.
//!
//! Invariants: the result equals that of inserting the members one by one. A set that begins with an integer has no
//! shortcut, because it starts as an intset, which sorts its members.

use redstart_base::num::MAX_DECIMAL_LEN;

use super::Set;
use crate::ds::element::{self, Elem, encoded_len};
use crate::ds::listpack::Reader;
use crate::ds::pack::ForwardListpack;
use crate::value::{DupFilter, Limits};

impl Set {
    /// Creates an empty set for `members` members, of which `first` is added next. A packed set is presized for members
    /// that are somewhat longer than that one.
    pub(crate) fn sized_like(first: Elem<'_>, members: usize, limits: &Limits) -> Set {
        const MARGIN_BYTES: usize = 4;
        const MAX_MEMBER_BYTES: usize = 128;
        if members > limits.set_max_listpack_entries || first.canonical().as_int().is_some() {
            return Set::sized(members, limits);
        }
        Set::Packed(ForwardListpack::with_capacity(members * (encoded_len(first) + MARGIN_BYTES).min(MAX_MEMBER_BYTES)))
    }

    /// Converts a listpack to a packed set. Returns `None` if the listpack is invalid, begins with an integer, contains a
    /// duplicate or may exceed a limit.
    pub(crate) fn from_listpack(mut reader: Reader<'_>, limits: &Limits) -> Option<Set> {
        let (members, max_len) = (reader.capacity_hint(), limits.set_max_listpack_value);
        let begins_with_int = reader.clone().read().ok()??.canonical().as_int().is_some();
        if members > limits.set_max_listpack_entries || max_len < MAX_DECIMAL_LEN || begins_with_int {
            return None;
        }
        let mut packed = ForwardListpack::with_capacity(reader.bytes_left()).into_bytes();
        let (start, mut seen) = (packed.len(), DupFilter::new(members));
        for _ in 0..members {
            let at = packed.len();
            let is_new = seen.insert_hash(limits.seed.quick_hash(reader.copy_to(&mut packed).ok()??))
                || !element::contains_encoded(&packed[start..at], &packed[at..], 1);
            // The encoding of a string is longer than the string, and the text of any integer fits.
            let is_long = packed.len() - at > max_len && element::decode(&packed[at..])?.0.str_len() > max_len;
            if !is_new || is_long {
                return None;
            }
        }
        reader.read().ok()?.is_none().then(|| Set::Packed(ForwardListpack::with_count(packed, members)))
    }
}
