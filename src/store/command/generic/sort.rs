//! SORT and SORT_RO.
//!
//! Sorts a list, set or sorted set by its elements or by the values of other keys (BY), and returns or stores the
//! elements or the values of other keys (GET).
//!
//! Invariants: the elements are copied before any other key is looked up, because a lookup may delete expired keys.
//! Ties are broken by the elements' bytes, so the result does not depend on the internal order. The exception is ALPHA
//! with BY, where ties keep their original order unless a set is sorted with STORE, since a set's order differs on a
//! replica or after an AOF load. For the same reason, STORE ignores the locale. Expired hash fields are deleted before
//! their lookup affects a stored result.
//!
//! Counterpart in C Redis: `sort.c`.

use std::cmp::Ordering;
use std::ops::Range;

use redstart_base::{float, glob};

use crate::call::{Args, Call, Class, CmdError, CmdResult, Event, Origin};
use crate::command::hash::expire_field_if_needed;
use crate::command::scanning::tagged_prefix;
use crate::command::spec::*;
use crate::command::zset::store::propagate_result;
use crate::ds::element::Elem;
use crate::keyspace::{Expire, Keyspace, NewValue, ValueBuf, View, event};
use crate::value::list::End;
use crate::value::{List, Typed, ValueRef, Zset};

const STORED: Event = Event::new(Class::LIST, "sortstore");

const SORT_SPEC: Spec = Spec {
    arity: -2,
    acl: Categories::DANGEROUS.or(Categories::LIST).or(Categories::SET).or(Categories::SORTEDSET),
    group: Group::Generic,
    complexity: "O(N*log(N)) for N elements in the source, or O(N) if BY disables sorting.",
    ..Spec::BASE
};

const SOURCE: KeySpec = KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS));
const PATTERN_KEYS: KeySpec = KeySpec::unknown(KeyFlags::RO.or(KeyFlags::ACCESS));

pub(crate) const SORT: DataCommand = Command::new(
    |ks, call| sort(ks, call, false),
    Spec {
        name: "sort",
        flags: WRITE.or(DENYOOM).or(MOVABLEKEYS),
        keys: &[SOURCE, PATTERN_KEYS, KeySpec::unknown(KeyFlags::OW.or(KeyFlags::UPDATE))],
        summary: "Orders the elements of a list or of a plain or sorted set, and returns or stores them.",
        syntax: "key [BY pattern#1] [LIMIT offset count] [GET pattern#1 [GET pattern#1 ...]] [<ASC|DESC>:order] [ALPHA:sorting] [STORE destination:key#2]",
        undo: Undo::Sort,
        ..SORT_SPEC
    },
);

pub(crate) const SORT_RO: DataCommand = Command::new(
    |ks, call| sort(ks, call, true),
    Spec {
        name: "sort_ro",
        flags: READONLY.or(MOVABLEKEYS),
        keys: &[SOURCE, PATTERN_KEYS],
        since: "7.0.0",
        summary: "Orders the elements of a list or of a plain or sorted set, without modifying any key.",
        syntax: "key [BY pattern#1] [LIMIT offset count] [GET pattern#1 [GET pattern#1 ...]] [<ASC|DESC>:order] [ALPHA:sorting]",
        ..SORT_SPEC
    },
);

/// A BY or GET pattern.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// The string value, or the hash field `field`, of the key named `before` + element + `after`.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
    /// A pattern without `*`, which refers to no key.
    Nothing,
}

impl<'a> Pattern<'a> {
    fn parse(pattern: &'a [u8]) -> Pattern<'a> {
        if pattern == b"#" {
            return Pattern::Element;
        }
        let Some(star) = pattern.iter().position(|&b| b == b'*') else {
            return Pattern::Nothing;
        };
        let (before, after) = (&pattern[..star], &pattern[star + 1..]);
        match after.windows(2).position(|two| two == b"->") {
            Some(arrow) if arrow + 2 < after.len() => {
                Pattern::Key { before, after: &after[..arrow], field: Some(&after[arrow + 2..]) }
            }
            _ => Pattern::Key { before, after, field: None },
        }
    }

    /// Appends the pattern's value for `element` to `out`. Returns false if there is no such value. `store` is true if
    /// the command stores its result.
    fn look_up(self, ks: &mut Keyspace, call: &mut Call<'_>, element: &[u8], store: bool, out: &mut Vec<u8>) -> bool {
        let (before, after, field) = match self {
            Pattern::Element => {
                out.extend_from_slice(element);
                return true;
            }
            Pattern::Nothing => return false,
            Pattern::Key { before, after, field } => (before, after, field),
        };
        let key = [before, element, after].concat();
        let now = Keyspace::field_clock(call);
        if let (true, Some(field)) = (store, field) {
            expire_field_if_needed(ks, &key, field, call);
        }
        let mut buf = ValueBuf::new();
        let found = match (ks.read(&key, call).map(|entry| entry.view(&mut buf)), field) {
            (Some(View::Int(value)), None) => Some(Elem::Int(value)),
            (Some(View::Str(bytes)), None) => Some(Elem::Str(bytes)),
            (Some(View::Object(ValueRef::Hash(hash))), Some(field)) => hash.at(now).get(field),
            _ => None,
        };
        if let Some(value) = found {
            value.write_to(out);
        }
        found.is_some()
    }
}

struct Options<'a> {
    descending: bool,
    alpha: bool,
    /// The LIMIT offset and count. A negative count means all elements.
    limit: (i64, i64),
    by: Option<Pattern<'a>>,
    /// Set by a BY pattern without `*`: the collection's own order is kept.
    unsorted: bool,
    get: Vec<Pattern<'a>>,
    store: Option<&'a [u8]>,
    /// Whether ties between ALPHA BY values are broken by the elements' bytes.
    break_ties: bool,
}

impl<'a> Options<'a> {
    /// Parses the options. `is_local` returns true if a BY or GET pattern is allowed; in cluster mode its keys must be
    /// in the sorted key's slot.
    fn parse(args: Args<'a>, read_only: bool, is_local: impl Fn(&[u8]) -> bool) -> Result<Options<'a>, CmdError> {
        let mut options = Options {
            descending: false,
            alpha: false,
            limit: (0, -1),
            by: None,
            unsorted: false,
            get: Vec::new(),
            store: None,
            break_ties: false,
        };
        let mut i = 2;
        while i < args.len() {
            let remaining = args.len() - i - 1;
            let is = |word: &str, operands: usize| remaining >= operands && args.is(i, word);
            if is("asc", 0) || is("desc", 0) {
                options.descending = is("desc", 0);
            } else if is("alpha", 0) {
                options.alpha = true;
            } else if is("limit", 2) {
                options.limit = (args.int(i + 1)?, args.int(i + 2)?);
                i += 2;
            } else if is("store", 1) && !read_only {
                options.store = Some(args.get(i + 1));
                i += 1;
            } else if is("by", 1) {
                let pattern = args.get(i + 1);
                options.by = Some(Pattern::parse(pattern));
                if !pattern.contains(&b'*') {
                    options.unsorted = true;
                } else if !is_local(pattern) {
                    return Err(cross_slot_pattern("BY"));
                }
                i += 1;
            } else if is("get", 1) {
                let pattern = args.get(i + 1);
                if pattern != b"#" && !is_local(pattern) {
                    return Err(cross_slot_pattern("GET"));
                }
                options.get.push(Pattern::parse(pattern));
                i += 1;
            } else {
                return Err(CmdError::Syntax);
            }
            i += 1;
        }
        Ok(options)
    }

    /// Returns true if elements with equal sort keys keep their original order, in both directions.
    fn keeps_order_of_ties(&self) -> bool {
        self.alpha && self.by.is_some() && !self.break_ties
    }

    /// Returns the index range that LIMIT selects from a result of `len` elements.
    fn slice(&self, len: usize) -> Range<usize> {
        let most = len as i64;
        let (start, count) = (self.limit.0.clamp(0, most), self.limit.1.clamp(-1, most));
        let end = if count < 0 { most } else { (start + count).min(most) };
        start as usize..end as usize
    }
}

/// A copy of the elements to sort, stored contiguously in one buffer.
#[derive(Default)]
struct Elements {
    bytes: Vec<u8>,
    items: Vec<Item>,
    /// The ALPHA sort keys, stored contiguously: values of the BY pattern, or locale collation keys.
    by: Vec<u8>,
    /// True if ALPHA sorts by the keys in `by`, and false if it sorts by the elements themselves.
    has_sort_keys: bool,
    /// True if a weight is a number only by the rules of Redis 7.0; see `is_lenient`.
    has_lenient_weight: bool,
}

struct Item {
    element: Range<usize>,
    key: SortKey,
}

enum SortKey {
    /// The key is not computed yet, or the BY value does not exist.
    Missing,
    /// The key of a numeric sort. An integer element starts with its value as the weight.
    Weight(f64),
    /// The key of an ALPHA sort, as a range of `Elements::by`.
    Text(Range<usize>),
}

impl Elements {
    fn push(&mut self, element: Elem<'_>) {
        let start = self.bytes.len();
        element.write_to(&mut self.bytes);
        let key = element.as_int().map_or(SortKey::Missing, |int| SortKey::Weight(int as f64));
        self.items.push(Item { element: start..self.bytes.len(), key });
    }

    fn bytes_of(&self, item: &Item) -> &[u8] {
        &self.bytes[item.element.clone()]
    }

    /// Computes the sort key of each element.
    fn compute_sort_keys(&mut self, ks: &mut Keyspace, call: &mut Call<'_>, options: &Options<'_>) -> CmdResult {
        let mut all_are_numbers = true;
        let store = options.store.is_some();
        // A stored result must not depend on the locale of the server that replays the command.
        let sort_key = ks.settings.sort_key.filter(|_| options.alpha && !store);
        self.has_sort_keys = sort_key.is_some() || options.by.is_some();
        if options.alpha && !self.has_sort_keys {
            return Ok(());
        }
        let mut value = Vec::new();
        for i in 0..self.items.len() {
            let item = &mut self.items[i];
            if matches!(item.key, SortKey::Weight(_)) && options.by.is_none() && !options.alpha {
                continue;
            }
            item.key = SortKey::Missing;
            let element = item.element.clone();
            value.clear();
            let bytes = match options.by {
                Some(pattern) if pattern.look_up(ks, call, &self.bytes[element.clone()], store, &mut value) => &value,
                Some(_) => continue,
                None => &self.bytes[element],
            };
            if options.alpha {
                let start = self.by.len();
                match sort_key {
                    Some(sort_key) => sort_key(bytes, &mut self.by),
                    None => self.by.extend_from_slice(bytes),
                }
                self.items[i].key = SortKey::Text(start..self.by.len());
            } else {
                let weight = weight(bytes);
                all_are_numbers &= weight.is_some();
                self.has_lenient_weight |= store && is_lenient(bytes);
                self.items[i].key = weight.map_or(SortKey::Missing, SortKey::Weight);
            }
        }
        if all_are_numbers {
            return Ok(());
        }
        Err(CmdError::Fixed("ERR One or more scores can't be converted into double"))
    }

    /// Returns the string by which ALPHA sorts an item, or `None` if its BY value is missing.
    fn alpha_key(&self, item: &Item) -> Option<&[u8]> {
        match &item.key {
            _ if !self.has_sort_keys => Some(self.bytes_of(item)),
            SortKey::Text(range) => Some(&self.by[range.clone()]),
            SortKey::Missing | SortKey::Weight(_) => None,
        }
    }

    /// Returns the index of each item after an integer that abbreviates its sort key. Items with different
    /// abbreviations are in the order of those integers, so most comparisons need not read a string.
    fn abbreviate(&self, alpha: bool) -> Vec<(u64, usize)> {
        if !alpha {
            // An element without a BY value has weight 0.
            let weight = |item: &Item| if let SortKey::Weight(weight) = item.key { weight } else { 0.0 };
            return self.items.iter().map(weight).map(abbreviate_weight).zip(0..).collect();
        }
        let shared = common_prefix_len(self.items.iter().filter_map(|item| self.alpha_key(item)));
        let abbreviated = |item| self.alpha_key(item).map_or(0, |key| abbreviate_string(&key[shared..]));
        self.items.iter().map(abbreviated).zip(0..).collect()
    }

    /// Compares two results of `abbreviate`.
    #[inline]
    fn compare(&self, a: (u64, usize), b: (u64, usize), options: &Options<'_>) -> Ordering {
        a.0.cmp(&b.0).then_with(|| self.compare_in_full(&self.items[a.1], &self.items[b.1], options))
    }

    /// Compares two items whose abbreviations are equal.
    fn compare_in_full(&self, one: &Item, other: &Item, options: &Options<'_>) -> Ordering {
        let by_element = || compare_bytes(self.bytes_of(one), self.bytes_of(other));
        if !options.alpha || !self.has_sort_keys {
            return by_element();
        }
        let by_key = match (self.alpha_key(one), self.alpha_key(other)) {
            (Some(one), Some(other)) => compare_bytes(one, other),
            (one, other) => one.is_some().cmp(&other.is_some()),
        };
        if options.keeps_order_of_ties() { by_key } else { by_key.then_with(by_element) }
    }

    /// Returns the indexes of the items that have the `wanted` positions in the sorted order.
    fn sorted(&self, wanted: Range<usize>, options: &Options<'_>) -> Vec<usize> {
        if wanted.is_empty() {
            return Vec::new();
        }
        let len = self.items.len();
        let Range { start, end } = if options.descending { len - wanted.end..len - wanted.start } else { wanted };
        let mut order = self.abbreviate(options.alpha);
        if options.alpha && end - start > len / 2 {
            // The stable sort needs few string comparisons if the input has sorted runs or many equal keys. For DESC,
            // this reversal and the final one leave ties in their original order.
            if options.descending {
                order.reverse();
            }
            order.sort_by(|a, b| self.compare(*a, *b, options));
        } else {
            self.sort_range(&mut order, start..end, options);
        }
        order.truncate(end);
        order.drain(..start);
        if options.descending {
            order.reverse();
        }
        order.into_iter().map(|(_, index)| index).collect()
    }

    /// Puts the `wanted` positions of `order` in ascending order. The other positions are only partitioned.
    fn sort_range(&self, order: &mut [(u64, usize)], wanted: Range<usize>, options: &Options<'_>) {
        // These algorithms are unstable, so the index must break the ties whose order matters.
        let by_index = |a: usize, b: usize| match (options.keeps_order_of_ties(), options.descending) {
            (false, _) => Ordering::Equal,
            (true, false) => a.cmp(&b),
            (true, true) => b.cmp(&a),
        };
        let compare =
            |a: &(u64, usize), b: &(u64, usize)| self.compare(*a, *b, options).then_with(|| by_index(a.1, b.1));
        if wanted.end < order.len() {
            order.select_nth_unstable_by(wanted.end, compare);
        }
        if wanted.start > 0 {
            order[..wanted.end].select_nth_unstable_by(wanted.start, compare);
        }
        order[wanted].sort_unstable_by(compare);
    }
}

/// Returns an integer that has the same order as `weight`.
fn abbreviate_weight(weight: f64) -> u64 {
    if weight.is_sign_negative() { !weight.to_bits() } else { weight.to_bits() | 1 << 63 }
}

/// Returns the first eight bytes of `string` as a big-endian integer, padded with zeros.
fn abbreviate_string(string: &[u8]) -> u64 {
    match string.first_chunk() {
        Some(word) => u64::from_be_bytes(*word),
        None => string.iter().enumerate().fold(0, |word, (at, byte)| word | u64::from(*byte) << (56 - 8 * at)),
    }
}

fn common_prefix_len<'a>(mut strings: impl Iterator<Item = &'a [u8]>) -> usize {
    let mut prefix = strings.next().unwrap_or_default();
    while !prefix.is_empty()
        && let Some(string) = strings.next()
    {
        if !string.starts_with(prefix) {
            prefix = &prefix[..prefix.iter().zip(string).take_while(|(a, b)| a == b).count()];
        }
    }
    prefix.len()
}

/// Compares two strings, and does not pass an empty one to `memcmp`. The address of an empty slice may be unmapped,
/// which makes glibc's AVX-512 code very slow.
fn compare_bytes(a: &[u8], b: &[u8]) -> Ordering {
    if a.is_empty() || b.is_empty() { a.len().cmp(&b.len()) } else { a.cmp(b) }
}

/// Parses a weight like C's `strtod`: leading whitespace is allowed, and an empty string is 0.
fn weight(bytes: &[u8]) -> Option<f64> {
    let bytes = bytes.split(|&b| b == 0).next().unwrap_or(bytes);
    let is_blank = |b: &u8| b.is_ascii_whitespace() || *b == 0x0b;
    let blanks = bytes.iter().take_while(|b| is_blank(b)).count();
    if bytes.is_empty() {
        return Some(0.0);
    }
    // Adding 0.0 turns -0.0 into 0.0, so that both compare equal.
    float::parse_f64(&bytes[blanks..]).map(|weight| weight + 0.0)
}

/// Returns true for the forms of a weight that Redis 8.8 rejects: empty, with leading whitespace, or with a NUL byte.
fn is_lenient(bytes: &[u8]) -> bool {
    bytes.first().is_none_or(|first| *first <= b' ') || bytes.contains(&0)
}

fn cross_slot_pattern(option: &str) -> CmdError {
    CmdError::text(format!(
        "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
    ))
}

/// Returns true if every key that the pattern can name is in the hash slot of the sorted key.
fn stays_in_slot(ks: &Keyspace, call: &Call<'_>, pattern: &[u8]) -> bool {
    let entries = &ks.db(call.db()).entries;
    let fixed = if glob::is_literal(pattern) { Some(pattern) } else { tagged_prefix(pattern) };
    fixed.is_some_and(|fixed| entries.slot_of(fixed) == entries.slot_of(call.arg(1)))
}

fn sort(ks: &mut Keyspace, call: &mut Call<'_>, read_only: bool) -> CmdResult {
    let is_local = |pattern: &[u8]| !ks.settings.cluster || stays_in_slot(ks, call, pattern);
    let mut options = Options::parse(call.args, read_only, is_local)?;
    let (mut elements, wanted) = load(ks, call, &mut options)?;
    let wanted: Vec<usize> = if options.unsorted {
        wanted.collect()
    } else {
        elements.compute_sort_keys(ks, call, &options)?;
        elements.sorted(wanted, &options)
    };
    let len = wanted.len() * options.get.len().max(1);
    let limits = ks.settings.limits;
    let mut stored = List::new();
    if options.store.is_none() {
        call.reply.array(len);
    }
    let mut value = Vec::new();
    for index in wanted {
        let element = elements.bytes_of(&elements.items[index]);
        if options.get.is_empty() && options.store.is_none() {
            call.reply.bulk(element);
            continue;
        }
        for pattern in if options.get.is_empty() { &[Pattern::Element] } else { &options.get[..] } {
            value.clear();
            let found = pattern.look_up(ks, call, element, options.store.is_some(), &mut value);
            match options.store {
                Some(_) => stored.push(End::Right, &value, &limits),
                // Each pattern can copy a large value again for each element.
                None if call.reply.is_full() => return Ok(()),
                None if found => call.reply.bulk(&value),
                None => call.reply.null(),
            }
        }
    }
    if let Some(target) = options.store {
        store(ks, call, target, stored);
        if elements.has_lenient_weight {
            propagate_result(ks, target, call);
        }
    }
    Ok(())
}

/// Copies the elements to sort, and returns the index range to output after sorting. If a list or sorted set is not
/// sorted (BY without `*`), only the LIMIT range is copied.
fn load(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    options: &mut Options<'_>,
) -> Result<(Elements, Range<usize>), CmdError> {
    let key = call.arg(1);
    let (for_script, limits) = (call.caller.origin == Origin::Script, ks.settings.limits);
    let mut elements = Elements::default();
    let mut buf = ValueBuf::new();
    let is_zset = match ks.read(key, call).map(|entry| entry.view(&mut buf)) {
        None => false,
        Some(View::Object(ValueRef::List(list))) => {
            if options.unsorted {
                let wanted = options.slice(list.len());
                let (first, towards) = match options.descending {
                    true => (list.len().saturating_sub(1 + wanted.start), End::Left),
                    false => (wanted.start, End::Right),
                };
                list.range(first, wanted.len(), towards, |element| elements.push(element));
                let whole = 0..elements.items.len();
                return Ok((elements, whole));
            }
            list.for_each(|element| elements.push(element));
            false
        }
        Some(View::Object(ValueRef::Set(set))) => {
            if options.unsorted && (options.store.is_some() || for_script) {
                // A set has no defined order, so sort it to get the same result on replicas and after an AOF load.
                (options.unsorted, options.alpha, options.by) = (false, true, None);
            }
            options.break_ties = options.store.is_some();
            set.iter().for_each(|member| elements.push(member));
            false
        }
        Some(View::Object(ValueRef::Zset(zset))) => {
            if options.unsorted {
                let wanted = options.slice(zset.len());
                let ranks =
                    if options.descending { zset.len() - wanted.end..zset.len() - wanted.start } else { wanted };
                zset.range(ranks, options.descending).for_each(|(member, _)| elements.push(member));
            } else {
                zset.iter().for_each(|(member, _)| elements.push(member));
            }
            true
        }
        Some(_) => return Err(CmdError::WrongType),
    };
    if is_zset {
        // Quirk: SORT converts a sorted set to the `skiplist` encoding.
        if let Some(mut zset) = ks.write_typed::<Zset>(key, call)?.filter(|zset| zset.as_ref().encoding() == "listpack")
        {
            zset.convert_to_tree(&limits);
        }
    }
    let whole = 0..elements.items.len();
    let wanted = if is_zset && options.unsorted { whole } else { options.slice(whole.end) };
    Ok((elements, wanted))
}

fn store(ks: &mut Keyspace, call: &mut Call<'_>, target: &[u8], result: List) {
    let len = result.len();
    if len > 0 {
        ks.set(target, NewValue::Object(Box::new(result.into_value())), Expire::Clear, call);
        call.modified(target, STORED, len as u64);
    } else if ks.delete(target, call) {
        call.modified(target, event::DEL, 1);
    }
    call.reply.len_of(len);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_needs_at_most_56_bytes_of_bookkeeping_per_element() {
        let elements = Elements { items: vec![Item { element: 0..0, key: SortKey::Missing }], ..Elements::default() };
        assert!(size_of_val(&elements.items[0]) + size_of_val(&elements.abbreviate(true)[0]) <= 56);
    }
}
