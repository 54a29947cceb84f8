//! Values that are more than a string, on their way in.
//!
//! *Duty:* every form in which a collection was ever stored, from one count and its elements to streams of listpacks.
//! *Does not know:* keys, items; which encoding the value takes in memory is the value's own affair, by the limits.
//! *Invariants:* a value that comes out has elements, or is a stream; [`Decoded::Empty`] is what had none. Little is
//! reserved for elements that have not come, and an element that is there twice is damage.
//! *Counterpart in C Redis:* `rdbLoadObject`.

mod hash;
mod list;
mod set;
mod stream;
mod zset;

use std::io::Read;

use super::RdbErrorKind as Kind;
use super::format::{Dialect, kind};
use super::packed;
use super::source::{Result, Source};
use crate::base::num::MAX_DECIMAL_LEN;
use crate::ds::element::Elem;
use crate::ds::listpack::Reader;
use crate::value::{Limits, Typed, Value};

pub(super) enum Decoded {
    Value(Value),
    /// A stream whose stored length was not the number of its entries.
    Repaired(Value),
    /// A collection without elements, which old versions could leave behind.
    Empty,
    /// No decoder for this type: nothing was consumed.
    Unsupported,
}

impl Decoded {
    fn of<T: Typed>(value: T) -> Decoded {
        let value = value.into_value();
        if value.is_gone() { Decoded::Empty } else { Decoded::Value(value) }
    }
}

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, dialect: Dialect, limits: &Limits) -> Result<Decoded> {
    if dialect == Dialect::Valkey && code > kind::STREAM_3 {
        return Ok(match code {
            kind::HASH_EXPIRING_ABSOLUTE => Decoded::of(hash::decode_valkey(source, limits)?),
            _ => Decoded::Unsupported,
        });
    }
    Ok(match code {
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Decoded::of(list::decode(source, code, limits)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => Decoded::of(set::decode(source, code, limits)?),
        kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            Decoded::of(hash::decode(source, code, limits)?)
        }
        kind::HASH_EXPIRING
        | kind::HASH_EXPIRING_LISTPACK
        | kind::HASH_EXPIRING_ABSOLUTE
        | kind::HASH_EXPIRING_ABSOLUTE_LISTPACK => Decoded::of(hash::decode_expiring(source, code, limits)?),
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            Decoded::of(zset::decode(source, code, limits)?)
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            let (stream, is_repaired) = stream::decode(source, code)?;
            if is_repaired { Decoded::Repaired(stream.into_value()) } else { Decoded::of(stream) }
        }
        _ => return Ok(Decoded::Unsupported),
    })
}

/// The forms of a text that holds many elements, with the type of the value.
#[derive(Clone, Copy)]
enum Form {
    Ziplist(&'static str),
    Listpack(&'static str),
    Zipmap,
}

impl Form {
    /// The type and the form as messages name them.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Form::Ziplist(value) => (value, "ziplist"),
            Form::Listpack(value) => (value, "listpack"),
            Form::Zipmap => ("Hash", "Zipmap"),
        }
    }

    fn damaged<R: Read, T>(self, source: &Source<R>, reason: &'static str) -> Result<T> {
        let (value, form) = self.names();
        source.fail(Kind::BadForm { value, form, reason })
    }

    fn bad_element<R: Read, T>(self, source: &Source<R>, reason: &'static str) -> Result<T> {
        let (value, form) = self.names();
        source.fail(Kind::BadElements { value, form, reason })
    }
}

const TWICE: &str = "dup elements";
const HALF_A_PAIR: &str = "the last of its pairs has one element";

/// Finds fault with an element that is there twice.
fn once(is_new: bool) -> packed::Checked<()> {
    if is_new { Ok(()) } else { Err(TWICE) }
}

/// Room is made for so many elements at most before they have come: some 80 kB of a table.
const EXPECTED_MAX: u64 = 8192;

/// How many elements to make room for, of so many that are promised.
fn expected(count: u64) -> usize {
    count.min(EXPECTED_MAX) as usize
}

/// Reads a text of elements and hands them to `each`, `N` at a time; `each` may find fault with them.
/// `false`: some were left over.
fn packed_groups<R: Read, const N: usize>(
    source: &mut Source<R>,
    form: Form,
    mut each: impl FnMut([Elem<'_>; N]) -> packed::Checked<()>,
) -> Result<bool> {
    let mut digits = [0; MAX_DECIMAL_LEN];
    let text = source.text()?;
    let bytes = text.bytes(&mut digits);
    let (mut group, mut filled, mut fault) = ([Elem::Int(0); N], 0, Ok(()));
    let note = |element| {
        group[filled] = element;
        filled = (filled + 1) % N;
        if filled == 0 && fault.is_ok() {
            fault = each(group);
        }
    };
    let result = match form {
        Form::Ziplist(_) => packed::ziplist(bytes, note),
        Form::Listpack(_) => packed::listpack(bytes, note),
        Form::Zipmap => packed::zipmap(bytes, note),
    };
    drop(text);
    result.or_else(|reason| form.damaged(source, reason))?;
    fault.or_else(|reason| form.bad_element(source, reason))?;
    Ok(filled == 0)
}

/// Reads a listpack in a way of the caller's, who reads it to its end.
#[inline(always)]
fn listpack<R: Read, T>(
    source: &mut Source<R>,
    value: &'static str,
    read: impl FnOnce(Reader<'_>) -> packed::Checked<T>,
) -> Result<T> {
    let result = Reader::new(source.text()?.bytes(&mut [0; MAX_DECIMAL_LEN])).and_then(read);
    result.or_else(|reason| Form::Listpack(value).damaged(source, reason))
}

/// [`packed_groups`] for single elements.
fn packed_text<R: Read>(
    source: &mut Source<R>,
    form: Form,
    mut each: impl FnMut(Elem<'_>) -> packed::Checked<()>,
) -> Result<()> {
    packed_groups(source, form, |[element]| each(element)).map(drop)
}

/// [`packed_groups`] for elements that come in pairs.
fn packed_pairs<R: Read>(
    source: &mut Source<R>,
    form: Form,
    mut each: impl FnMut(Elem<'_>, Elem<'_>) -> packed::Checked<()>,
) -> Result<()> {
    if packed_groups(source, form, |[first, second]| each(first, second))? {
        return Ok(());
    }
    form.damaged(source, HALF_A_PAIR)
}

/// Reads so many texts and hands each to `each`.
fn texts<R: Read>(
    source: &mut Source<R>,
    count: u64,
    value: &'static str,
    mut each: impl FnMut(&[u8]) -> packed::Checked<()>,
) -> Result<()> {
    let mut digits = [0; MAX_DECIMAL_LEN];
    for _ in 0..count {
        let fault = each(source.text()?.bytes(&mut digits));
        element(source, value, fault)?;
    }
    Ok(())
}

/// The error for an element of a value that is stored as one element after the other.
fn element<R: Read>(source: &Source<R>, value: &'static str, fault: packed::Checked<()>) -> Result<()> {
    fault.or_else(|reason| source.fail(Kind::BadElements { value, form: "value", reason }))
}
