//! [`ListpackEx`]: a small hash in which fields have deadlines: a pack of field, value, deadline.
//!
//! *Duty:* what a [`Pack`] of pairs does, for triples. A deadline takes as many bytes as its distance from the first one
//! needs: one if they are the same, four within two hours, five within 24 days. *Does not know:* limits, events; the
//! clock is told by who reads.
//! *Invariants:* one element for all, the [`Head`], then whole triples, in the order in which the fields came. No
//! deadline is before the head's `bound`, so whoever changes or reads fields before that time need not look at the
//! deadlines. The last deadline may have gone: that costs a byte for each field, and the hash stays in this form.
//! *Counterpart in C Redis:* `listpackEx` of 7.4, which is sorted by deadline.
//!
//! ```text
//! head | field | value | deadline | field | value | deadline | ...
//!
//! head       bound in ms (8); id of the hash's record in the wheel of hashes (2), if it has one; a zero byte if that
//!            fires after the bound, until the hash is filed again; numbers are little endian
//! deadline   empty, or an integer: ms after the bound
//! ```

use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::ds::element::{Elem, Pos};
use crate::ds::pack::{self, ForwardListpack, ForwardListpackRef, Index};

const NO_TTL: Elem<'static> = Elem::Str(b"");
/// The bound of a hash whose fields have no deadlines.
const NEVER: Millis = Millis(i64::MAX);
/// The clock of who wants to see all fields.
const IGNORE_TTL: Millis = Millis(i64::MIN);

#[derive(Clone, Debug)]
pub struct ListpackEx(ForwardListpack);

/// Triples as they are at a point of time: overdue fields are not seen.
#[derive(Clone, Copy, Debug)]
pub struct ListpackExRef<'a> {
    pack: ForwardListpackRef<'a>,
    now: Millis,
}

/// What the first element holds.
#[derive(Clone, Copy, Debug)]
struct Head {
    /// No deadline is before it. It may lie before the first one, until [`ListpackEx::expire`] finds out.
    bound: Millis,
    /// The record in the wheel of hashes.
    record: Option<u16>,
    /// The record fires after the bound: a deadline has come since that is earlier.
    is_late: bool,
}

impl Head {
    const LEN: usize = 11;

    fn read(elem: Elem<'_>) -> Head {
        let Elem::Str(bytes) = elem else { unreachable!("the head is a string") };
        let (bound, record) = bytes.split_first_chunk().expect("the head begins with the bound");
        Head {
            bound: Millis(i64::from_le_bytes(*bound)),
            record: record.first_chunk().map(|id| u16::from_le_bytes(*id)),
            is_late: bytes.len() == Head::LEN,
        }
    }

    fn write(self, pack: &mut ForwardListpack) {
        let mut bytes = [0; Head::LEN];
        bytes[..8].copy_from_slice(&self.bound.0.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.record.unwrap_or(0).to_le_bytes());
        let len = match self.record {
            None => 8,
            Some(_) if self.is_late => Head::LEN,
            Some(_) => 10,
        };
        let elem = Elem::Str(&bytes[..len]);
        match pack.as_ref().first() {
            Some(at) => pack.replace_elem(at, elem),
            None => pack.push_elem(elem),
        }
    }

    /// Distances wrap around, so that every point of time has one.
    fn pack(self, expire_at: Option<Millis>) -> Elem<'static> {
        expire_at.map_or(NO_TTL, |at| Elem::Int(at.0.wrapping_sub(self.bound.0)))
    }

    fn unpack(self, expire_at: Elem<'_>) -> Option<Millis> {
        expire_at.as_int().map(|after| Millis(self.bound.0.wrapping_add(after)))
    }
}

impl ListpackEx {
    /// The triples of these fields. Those that have a deadline are named by their numbers, which ascend.
    pub(super) fn from_pairs(pairs: ForwardListpackRef<'_>, expires: &[(usize, Millis)]) -> ListpackEx {
        let mut pack = ForwardListpack::with_capacity(pairs.byte_len() + pairs.len() / 2 + 2 * Head::LEN);
        let bound = expires.iter().map(|(_, at)| *at).min().unwrap_or(NEVER);
        let head = Head { bound, record: None, is_late: false };
        head.write(&mut pack);
        let mut expires = expires.iter().peekable();
        for (i, (_, elem)) in pairs.iter().enumerate() {
            pack.push_elem(elem);
            if i % 2 == 1 {
                pack.push_elem(head.pack(expires.next_if(|(number, _)| *number == i / 2).map(|(_, at)| *at)));
            }
        }
        if bound != NEVER {
            // Deadlines take more than the byte that was kept for each, so the room may have doubled. It would double again
            // if there were none for the head, which grows when the hash is filed.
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

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0.into_bytes()
    }

    /// As they are whatever the time.
    #[inline]
    pub(super) fn as_ref(&self) -> ListpackExRef<'_> {
        ListpackExRef::new(self.0.as_ref().bytes())
    }

    /// Gives a field its value; it keeps its deadline. `true`: the field is new.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        let found = self.as_ref().find(field);
        match found {
            Some(at) => self.0.replace(self.as_ref().advance(at, 1), value),
            None => {
                self.0.push(field);
                self.0.push(value);
                self.0.push_elem(NO_TTL);
            }
        }
        found.is_none()
    }

    /// Gives a field that is there another value and deadline, if that is not before the bound. `false`: nothing was done.
    pub(super) fn replace(&mut self, field: &[u8], value: &[u8], at: Millis) -> bool {
        let (own, head) = (self.as_ref(), self.as_ref().head());
        let Some(found) = (at >= head.bound).then(|| own.find(field)).flatten() else { return false };
        let (value_at, expire_pos) = (own.advance(found, 1), own.advance(found, 2));
        self.0.replace_elem(expire_pos, head.pack(Some(at)));
        self.0.replace(value_at, value);
        true
    }

    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let found = self.as_ref().find(field);
        if let Some(at) = found {
            self.0.remove(at, 3);
        }
        found.is_some()
    }

    /// As [`Hash::set_expire`](super::Hash::set_deadline).
    pub(super) fn set_expire(&mut self, field: &[u8], expire_at: Option<Millis>) -> bool {
        if let Some(at) = expire_at
            && at < self.as_ref().head().bound
            && self.as_ref().find(field).is_some()
        {
            self.rewrite(at, |_, _| true);
        }
        let Some(field) = self.as_ref().find(field) else { return false };
        let at = self.as_ref().advance(field, 2);
        let had = self.0.as_ref().get(at) != NO_TTL;
        let elem = self.as_ref().head().pack(expire_at);
        self.0.replace_elem(at, elem);
        had || expire_at.is_some()
    }

    /// As [`Hash::try_set_expires_batched`](super::Hash::set_deadlines_together). `at` is not before the bound.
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
        // Places of deadlines, in order.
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
        // From the back, so that the other places stay what they are.
        chosen.into_iter().rev().for_each(|pos| self.0.replace_elem(pos, head.pack(Some(at))));
        true
    }

    /// As [`Hash::expire`](super::Hash::expire). The bound is the first deadline afterwards.
    pub(super) fn expire(&mut self, now: Millis, budget: &mut usize, mut each: impl FnMut(&[u8])) {
        let mut first = NEVER;
        self.rewrite(self.as_ref().head().bound, |field, expire_at| {
            let Some(at) = expire_at else { return true };
            if at <= now && *budget > 0 {
                each(field.to_bytes(&mut Default::default()));
                *budget -= 1;
                return false;
            }
            first = first.min(at);
            true
        });
        self.rewrite(first, |_, _| true);
    }

    /// Counts deadlines from another bound, and drops the fields that `keep` denies.
    fn rewrite(&mut self, bound: Millis, mut keep: impl FnMut(Elem<'_>, Option<Millis>) -> bool) {
        let old = self.as_ref().head();
        let head = Head { bound, is_late: old.is_late || bound < old.bound, ..old };
        let mut pack = ForwardListpack::with_capacity(self.0.as_ref().byte_len() + Head::LEN);
        head.write(&mut pack);
        for (field, value, expire_at) in self.as_ref().iter() {
            if keep(field, expire_at) {
                [field, value, head.pack(expire_at)].into_iter().for_each(|elem| pack.push_elem(elem));
            }
        }
        self.0 = pack;
    }

    pub(super) fn set_wheel_record(&mut self, wheel_record: Option<(Millis, u16)>) {
        let bound = self.as_ref().head().bound;
        let is_late = wheel_record.is_some_and(|(at, _)| at > bound);
        Head { bound, record: wheel_record.map(|(_, record)| record), is_late }.write(&mut self.0);
    }
}

impl<'a> ListpackExRef<'a> {
    /// The triples in these bytes, whatever the time.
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
        Head::read(self.pack.get(self.pack.first().expect("the head is always there")))
    }

    /// How many fields there are.
    pub(super) fn len(self) -> usize {
        if self.now == IGNORE_TTL { self.pack.len() / 3 } else { self.iter().count() }
    }

    /// Where a field is, overdue or not.
    fn find(self, field: &[u8]) -> Option<Pos> {
        self.pack.find_from(self.first_field(), field, 3)
    }

    /// For so many questions after fields, if that pays.
    pub(super) fn index(self, lookups: usize, seed: HashSeed) -> Option<Index<'a, 3>> {
        Index::new(self.pack, lookups, seed).map(|index| index.starting_at(self.first_field()))
    }

    /// The place behind the head.
    fn first_field(self) -> Pos {
        self.pack.first().and_then(|head| self.pack.next(head)).unwrap_or(self.pack.end())
    }

    /// The place of a field's value (1) or deadline (2).
    fn advance(self, field: Pos, elements: usize) -> Pos {
        (0..elements).fold(field, |at, _| self.pack.next(at).expect("a field is followed by value and deadline"))
    }

    fn expire_at_pos(self, field: Pos) -> Option<Millis> {
        self.head().unpack(self.pack.get(self.advance(field, 2)))
    }

    pub(super) fn get(self, field: &[u8]) -> Option<Elem<'a>> {
        self.entry_at(self.find(field)?).map(|(value, _)| value)
    }

    /// The value and the deadline of the field at this place, unless it is overdue.
    #[inline]
    pub(super) fn entry_at(self, at: Pos) -> Option<(Elem<'a>, Option<Millis>)> {
        let expire_at = self.expire_at_pos(at);
        (!is_hidden(expire_at, self.now)).then(|| (self.pack.get(self.advance(at, 1)), expire_at))
    }

    /// A field's deadline, if it has one, past or not.
    pub(super) fn expire_at(self, field: &[u8]) -> Option<Millis> {
        self.expire_at_pos(self.find(field)?)
    }

    /// The first deadline of all, past or not: looks at every field.
    pub(super) fn first_expire(self) -> Option<Millis> {
        ListpackExRef::new(self.bytes()).iter().filter_map(|(_, _, expire_at)| expire_at).min()
    }

    /// See [`HashRef::expire_lower_bound`](super::HashRef::deadline_bound).
    pub(super) fn expire_lower_bound(self) -> Option<Millis> {
        Some(self.head().bound).filter(|&bound| bound != NEVER)
    }

    /// See [`HashRef::filed`](super::HashRef::filed).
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

/// Who reads at this time does not see a field with this deadline.
#[inline]
fn is_hidden(expire_at: Option<Millis>, now: Millis) -> bool {
    now != IGNORE_TTL && expire_at.is_some_and(|at| at <= now)
}

/// Fields with value and deadline, without those that are overdue.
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
