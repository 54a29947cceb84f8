//! `ListpackEx`: a small hash with field TTLs, stored as a `ForwardListpack` of (field, value, expire time) triples.
//!
//! Expire times are stored relative to a base time in the header. One takes a single byte if it equals the base, at
//! most four bytes within two hours of it, and at most five within 24 days. The base is the header's lower bound on the
//! expire times, or slightly earlier, so that the expiry of one field need not encode all other times again.
//!
//! Invariants: the first element is the [`Head`], followed by complete triples in insertion order. No expire time is
//! earlier than the header's `bound`, so TTLs need no checking before that time. The hash keeps this encoding after its
//! last TTL is removed, at a cost of one byte per field.
//!
//! Counterpart in C Redis: `listpackEx` of 7.4, which is sorted by expire time.
//!
//! ```text
//! head | field | value | expiry | field | value | expiry | ...
//!
//! head     lower bound in ms (8); id of the hash's timing wheel record (2), if it has one; a zero byte if that
//!          record fires after the bound and has not been rescheduled yet; ms from the base to the bound (4), unless
//!          they are equal; numbers are little endian
//! expiry   an empty string for no TTL, or an integer: ms after the base
//! ```

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;

use crate::ds::element::{Elem, Pos, encoded_len};
use crate::ds::pack::{self, ForwardListpack, ForwardListpackRef, Index};

const NO_TTL: Elem<'static> = Elem::Str(b"");
/// The value of `Head::bound`, the lower bound on the fields' expire times, if no field has a TTL.
const NEVER: Millis = Millis(i64::MAX);
/// The value of `now` that makes all fields visible, including expired ones.
const IGNORE_TTL: Millis = Millis(i64::MIN);
/// Up to this many expired fields are removed in place. For more, copying the other fields is faster.
const REMOVED_IN_PLACE_MAX: usize = 8;
/// The base time may be earlier than the bound by `1 / LAG_SHARE` of the mean stored time, which lengthens few
/// encodings. With fewer than `LAG_FIELDS_MIN` TTLs, storing the lag would cost more than it saves.
const LAG_SHARE: u64 = 5;
const LAG_FIELDS_MIN: u64 = 16;

#[derive(Clone, Debug)]
pub struct ListpackEx(ForwardListpack);

/// A borrowed view of a `ListpackEx` that hides the fields that have expired at `now`.
#[derive(Clone, Copy, Debug)]
pub struct ListpackExRef<'a> {
    pack: ForwardListpackRef<'a>,
    now: Millis,
}

/// The header, stored as the first element.
#[derive(Clone, Copy, Debug)]
struct Head {
    /// A lower bound on the fields' expire times. It may be lower than the actual minimum until `expire` recomputes it.
    bound: Millis,
    /// The id of the timing wheel record that triggers active expiry of this hash's fields.
    record: Option<u16>,
    /// Whether the timing wheel record fires later than `bound`, because an earlier expire time was set after the
    /// record was scheduled.
    is_late: bool,
    /// The milliseconds by which the base time is earlier than `bound`.
    lag: u32,
}

impl Head {
    /// The maximum length without the lag.
    const LEN: usize = 11;

    fn read(elem: Elem<'_>) -> Head {
        let Elem::Str(bytes) = elem else { unreachable!("the head is a string") };
        let (bytes, lag) = match bytes.split_last_chunk() {
            Some((rest, lag)) if bytes.len() > Head::LEN => (rest, u32::from_le_bytes(*lag)),
            _ => (bytes, 0),
        };
        let (bound, record) = bytes.split_first_chunk().expect("the head begins with the bound");
        Head {
            bound: Millis(i64::from_le_bytes(*bound)),
            record: record.first_chunk().map(|id| u16::from_le_bytes(*id)),
            is_late: bytes.len() == Head::LEN,
            lag,
        }
    }

    fn write(self, pack: &mut ForwardListpack) {
        let mut bytes = [0; Head::LEN + 4];
        bytes[..8].copy_from_slice(&self.bound.0.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.record.unwrap_or(0).to_le_bytes());
        let len = match self.record {
            None => 8,
            Some(_) if self.is_late => Head::LEN,
            Some(_) => 10,
        };
        bytes[len..len + 4].copy_from_slice(&self.lag.to_le_bytes());
        let elem = Elem::Str(&bytes[..if self.lag == 0 { len } else { len + 4 }]);
        match pack.as_ref().first() {
            Some(at) => pack.replace_elem(at, elem),
            None => pack.push_elem(elem),
        }
    }

    fn base(self) -> i64 {
        self.bound.0.wrapping_sub(self.lag.into())
    }

    /// Encodes an expire time as milliseconds after the base time. The subtraction wraps, so every time is
    /// representable.
    fn pack(self, expire_at: Option<Millis>) -> Elem<'static> {
        expire_at.map_or(NO_TTL, |at| Elem::Int(at.0.wrapping_sub(self.base())))
    }

    fn unpack(self, expire_at: Elem<'_>) -> Option<Millis> {
        expire_at.as_int().map(|after| Millis(self.base().wrapping_add(after)))
    }
}

impl ListpackEx {
    /// Converts a listpack of field-value pairs. `expires` lists the expire times by ascending field index.
    pub(super) fn from_pairs(pairs: ForwardListpackRef<'_>, expires: &[(usize, Millis)]) -> ListpackEx {
        let bound = expires.iter().map(|(_, at)| *at).min().unwrap_or(NEVER);
        let head = Head { bound, record: None, is_late: false, lag: 0 };
        let fields = pairs.len() / 2;
        let time_bytes = expires.iter().fold(fields, |sum, (_, at)| sum + encoded_len(head.pack(Some(*at))) - 1);
        let mut pack = ForwardListpack::with_capacity(pairs.byte_len() + time_bytes + 2 * Head::LEN);
        head.write(&mut pack);
        let mut expires = expires.iter().peekable();
        let mut field = pairs.first().unwrap_or(pairs.end());
        for i in 0..fields {
            let end = pairs.next(field).and_then(|value| pairs.next(value)).unwrap_or(pairs.end());
            pack.copy_pair(pairs, field, end);
            pack.push_elem(head.pack(expires.next_if(|(number, _)| *number == i).map(|(_, at)| *at)));
            field = end;
        }
        if bound != NEVER {
            // Leave just enough space for the header to grow when the hash is added to the timing wheel.
            let mut bytes = pack.into_bytes();
            bytes.reserve_exact(Head::LEN);
            bytes.shrink_to(bytes.len() + Head::LEN);
            return ListpackEx::from_bytes(bytes);
        }
        ListpackEx(pack)
    }

    pub(super) fn from_bytes(bytes: Vec<u8>) -> ListpackEx {
        ListpackEx(ForwardListpack::from_bytes(bytes))
    }

    /// See `ForwardListpack::shrink`.
    pub(crate) fn shrink(&mut self) -> bool {
        self.0.shrink()
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0.into_bytes()
    }

    /// Returns a view that includes expired fields.
    #[inline]
    pub(super) fn as_ref(&self) -> ListpackExRef<'_> {
        ListpackExRef::new(self.0.as_ref().bytes())
    }

    /// Sets the value of a field and keeps its TTL. Returns true if the field is new.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        let found = self.as_ref().find(field);
        match found {
            Some(at) => self.0.replace(self.as_ref().advance(at, 1), value),
            None => self.push(field, value, NO_TTL),
        }
        found.is_none()
    }

    /// Sets the value of a field, and sets or clears its expire time. Returns true if the field is new.
    pub(super) fn set_with_expire(&mut self, field: &[u8], value: &[u8], expire_at: Option<Millis>) -> bool {
        self.lower_bound_to(expire_at);
        let own = self.as_ref();
        let expiry = own.head().pack(expire_at);
        let Some(found) = own.find(field) else {
            self.push(field, value, expiry);
            return true;
        };
        let (value_at, expiry_at) = (own.advance(found, 1), own.advance(found, 2));
        self.0.replace_elem(expiry_at, expiry);
        self.0.replace(value_at, value);
        false
    }

    fn push(&mut self, field: &[u8], value: &[u8], expiry: Elem<'_>) {
        let pair = [Elem::parse(field), Elem::parse(value)];
        self.0.reserve(encoded_len(pair[0]) + encoded_len(pair[1]) + encoded_len(expiry));
        self.0.push_pair(pair);
        self.0.push_elem(expiry);
    }

    /// Ensures that the header's lower bound is not after `expire_at`. Returns true if that has moved the fields.
    fn lower_bound_to(&mut self, expire_at: Option<Millis>) -> bool {
        let earlier = expire_at.filter(|at| *at < self.as_ref().head().bound);
        if let Some(bound) = earlier {
            self.rewrite(bound, &[]);
        }
        earlier.is_some()
    }

    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let found = self.as_ref().find(field);
        if let Some(at) = found {
            self.0.remove(at, 3);
        }
        found.is_some()
    }

    /// Sets or clears the expire time of a field. See `Hash::set_expire`.
    pub(super) fn set_expire(&mut self, field: &[u8], expire_at: Option<Millis>) -> bool {
        let Some(mut found) = self.as_ref().find(field) else { return false };
        if self.lower_bound_to(expire_at) {
            found = self.as_ref().find(field).expect("the field was just found");
        }
        let at = self.as_ref().advance(found, 2);
        let had = self.0.as_ref().get(at) != NO_TTL;
        let elem = self.as_ref().head().pack(expire_at);
        self.0.replace_elem(at, elem);
        had || expire_at.is_some()
    }

    /// Sets the same expire time on many fields. See `Hash::try_set_expires_batched`. `at` must not be earlier than the
    /// header's lower bound on expire times.
    pub(super) fn set_expires<'f>(
        &mut self,
        fields: &[&'f [u8]],
        at: Millis,
        seed: HashSeed,
        mut decide: impl FnMut(&'f [u8], Option<Option<Millis>>) -> bool,
    ) -> bool {
        let (own, pack) = (self.as_ref(), self.0.as_ref());
        let Some(mut index) = own.index(fields.len(), seed) else { return false };
        let head = own.head();
        // The sorted positions of the expire times to overwrite.
        let mut chosen = Vec::with_capacity(fields.len());
        for field in fields {
            let Some(pos) = index.find(Elem::parse(field)).map(|field| own.advance(field, 2)) else {
                decide(field, None);
                continue;
            };
            match chosen.binary_search(&pos) {
                Ok(_) => _ = decide(field, Some(Some(at))),
                Err(i) if decide(field, Some(head.unpack(pack.get(pos)))) => chosen.insert(i, pos),
                Err(_) => {}
            }
        }
        // Replace from the back, so that the remaining positions stay valid.
        chosen.into_iter().rev().for_each(|pos| self.0.replace_elem(pos, head.pack(Some(at))));
        true
    }

    /// Removes expired fields like [`Hash::expire`](super::Hash::expire), and raises the header's lower bound to the
    /// earliest remaining expire time.
    pub(super) fn expire(&mut self, now: Millis, budget: &mut usize, mut each: impl FnMut(&[u8])) {
        if *budget == 0 {
            return;
        }
        let (own, head) = (self.as_ref(), self.as_ref().head());
        let (mut first, mut expired) = (NEVER, Vec::new());
        let (mut remaining, mut stored_sum) = (0, 0u64);
        own.find_by_expire(|field, expire_at| {
            match expire_at {
                Some(at) if at <= now && expired.len() < *budget => expired.push(field),
                Some(at) => {
                    first = first.min(at);
                    remaining += 1;
                    stored_sum = stored_sum.saturating_add(at.0.abs_diff(head.base()));
                }
                None => {}
            }
            false
        });
        *budget -= expired.len();
        expired.iter().for_each(|field| each(own.pack.get(*field).to_bytes(&mut Default::default())));
        let lag = first.0.abs_diff(head.base());
        let keeps_base = expired.len() <= REMOVED_IN_PLACE_MAX
            && remaining >= LAG_FIELDS_MIN
            && lag <= stored_sum / remaining / LAG_SHARE;
        match u32::try_from(lag) {
            Ok(lag) if keeps_base => {
                expired.iter().rev().for_each(|field| self.0.remove(*field, 3));
                Head { bound: first, lag, ..head }.write(&mut self.0);
            }
            _ => self.rewrite(first, &expired),
        }
        self.0.shrink();
    }

    /// Encodes the expire times again, with `bound` as their base. Drops the fields at the ascending positions
    /// `dropped`.
    fn rewrite(&mut self, bound: Millis, mut dropped: &[Pos]) {
        let (own, old) = (self.as_ref(), self.as_ref().head());
        let head = Head { bound, is_late: old.is_late || bound < old.bound, lag: 0, ..old };
        let mut pack = ForwardListpack::with_capacity(own.pack.byte_len() + Head::LEN);
        head.write(&mut pack);
        own.pack.find_triple(own.first_field(), |field, expiry| {
            if dropped.first() == Some(&field) {
                dropped = &dropped[1..];
            } else {
                pack.copy_pair(own.pack, field, expiry);
                pack.push_elem(head.pack(old.unpack(own.pack.get(expiry))));
            }
            false
        });
        self.0 = pack;
    }

    pub(super) fn set_wheel_record(&mut self, wheel_record: Option<(Millis, u16)>) {
        let head = self.as_ref().head();
        let is_late = wheel_record.is_some_and(|(at, _)| at > head.bound);
        Head { record: wheel_record.map(|(_, record)| record), is_late, ..head }.write(&mut self.0);
    }
}

impl<'a> ListpackExRef<'a> {
    /// Creates a view that includes expired fields.
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> ListpackExRef<'a> {
        ListpackExRef { pack: ForwardListpackRef::new(bytes), now: IGNORE_TTL }
    }

    #[inline]
    pub(super) fn at(self, now: Millis) -> ListpackExRef<'a> {
        if self.head().bound <= now { ListpackExRef { now, ..self } } else { self }
    }

    #[inline]
    pub(super) fn bytes(self) -> &'a [u8] {
        self.pack.bytes()
    }

    fn head(self) -> Head {
        Head::read(self.pack.get(self.pack.first().expect("a ListpackEx starts with its header")))
    }

    /// Returns the number of fields, excluding those that have expired at this view's `now`.
    pub(super) fn len(self) -> usize {
        if self.now == IGNORE_TTL { self.pack.len() / 3 } else { self.iter().count() }
    }

    /// Returns the position of a field, even if it has expired.
    fn find(self, field: &[u8]) -> Option<Pos> {
        self.pack.find_from(self.first_field(), field, 3)
    }

    /// Returns the position of the first field, expired or not, whose position and expire time `is_wanted` accepts.
    #[inline(always)]
    fn find_by_expire(self, mut is_wanted: impl FnMut(Pos, Option<Millis>) -> bool) -> Option<Pos> {
        let head = self.head();
        self.pack.find_triple(self.first_field(), |field, expiry| is_wanted(field, head.unpack(self.pack.get(expiry))))
    }

    /// Returns true if any field expires at or before `time`.
    pub(super) fn expires_by(self, time: Millis) -> bool {
        self.find_by_expire(|_, expire_at| expire_at.is_some_and(|at| at <= time)).is_some()
    }

    /// Returns the field and value at `index` among the unexpired fields.
    pub(super) fn nth(self, index: usize) -> Option<(Elem<'a>, Elem<'a>)> {
        let (head, mut visible) = (self.head(), 0);
        let at = self.pack.find_triple(self.first_field(), |_, expiry| {
            visible += usize::from(self.now == IGNORE_TTL || !is_hidden(head.unpack(self.pack.get(expiry)), self.now));
            visible > index
        })?;
        Some((self.pack.get(at), self.pack.get(self.advance(at, 1))))
    }

    /// Builds a temporary index of the fields for `lookups` expected lookups. Returns `None` if a linear search would
    /// be faster.
    pub(super) fn index(self, lookups: usize, seed: HashSeed) -> Option<Index<'a, 3>> {
        Index::new(self.pack, lookups, seed).map(|index| index.starting_at(self.first_field()))
    }

    /// Returns the position after the header.
    fn first_field(self) -> Pos {
        self.pack.first().and_then(|head| self.pack.next(head)).unwrap_or(self.pack.end())
    }

    /// Returns the position of a field's value (`elements` = 1) or expire time (`elements` = 2).
    fn advance(self, field: Pos, elements: usize) -> Pos {
        (0..elements).fold(field, |at, _| self.pack.next(at).expect("a field is followed by its value and expire time"))
    }

    fn expire_at_pos(self, field: Pos) -> Option<Millis> {
        self.head().unpack(self.pack.get(self.advance(field, 2)))
    }

    pub(super) fn get(self, field: &[u8]) -> Option<Elem<'a>> {
        self.entry(field).map(|(value, _)| value)
    }

    /// Returns the value and expire time of a field, or `None` if the field is missing or has expired.
    #[inline]
    pub(super) fn entry(self, field: &[u8]) -> Option<(Elem<'a>, Option<Millis>)> {
        self.entry_at(self.find(field)?)
    }

    /// Returns the value and expire time of the field at position `at`, or `None` if the field has expired.
    #[inline]
    pub(super) fn entry_at(self, at: Pos) -> Option<(Elem<'a>, Option<Millis>)> {
        let expire_at = self.expire_at_pos(at);
        (!is_hidden(expire_at, self.now)).then(|| (self.pack.get(self.advance(at, 1)), expire_at))
    }

    /// Returns the expire time of a field, even if it has passed.
    pub(super) fn expire_at(self, field: &[u8]) -> Option<Millis> {
        self.expire_at_pos(self.find(field)?)
    }

    /// Returns the earliest expire time, even if it has passed. Scans all fields.
    pub(super) fn first_expire(self) -> Option<Millis> {
        let mut first: Option<Millis> = None;
        self.find_by_expire(|_, expire_at| {
            first = first.into_iter().chain(expire_at).min();
            false
        });
        first
    }

    /// Returns a lower bound on the expire times. See `HashRef::expire_lower_bound`.
    pub(super) fn expire_lower_bound(self) -> Option<Millis> {
        Some(self.head().bound).filter(|&bound| bound != NEVER)
    }

    /// Returns the firing time and id of the hash's timing wheel record. See `HashRef::wheel_record`.
    pub(super) fn wheel_record(self) -> Option<(Millis, u16)> {
        let head = self.head();
        Some((if head.is_late { NEVER } else { head.bound }, head.record?))
    }

    #[inline]
    pub(super) fn iter(self) -> Iter<'a> {
        let mut elements = self.pack.iter();
        elements.next();
        Iter { elements, head: self.head(), now: self.now }
    }
}

/// Returns true if a field with this expire time has expired at `now` and must be hidden from commands.
#[inline]
fn is_hidden(expire_at: Option<Millis>, now: Millis) -> bool {
    now != IGNORE_TTL && expire_at.is_some_and(|at| at <= now)
}

/// An iterator over the unexpired fields with their values and expire times.
pub struct Iter<'a> {
    elements: pack::Iter<'a>,
    head: Head,
    now: Millis,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (Elem<'a>, Elem<'a>, Option<Millis>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (_, field) = self.elements.next()?;
            let (_, value) = self.elements.next()?;
            let expire_at = self.head.unpack(self.elements.next()?.1);
            if !is_hidden(expire_at, self.now) {
                return Some((field, value, expire_at));
            }
        }
    }
}
