//! [`ValueGuard`]: a collection borrowed for writing.
//!
//! *Duty:* hide from commands and types where a collection lies. A big one is lent where it is; a small one, which
//! rests as bytes in its entry, is copied out, lent, and copied back when the loan ends.
//! *Invariants:* a key whose collection is empty when the loan ends is gone; a key that was made for the loan appears
//! only then, and only if something is in it. Raising the events is the caller's affair.
//! *Counterpart in C Redis:* `hashTypeLookupWriteOrCreate` and its kin, `dbDelete` of an emptied key.

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use super::db::{KeyEntry, KeyEntryState};
use super::entry::NewValue;
use crate::value::{InlineEncoding, Typed, Value};

pub struct ValueGuard<'a, T: Typed> {
    key_entry: KeyEntry<'a>,
    /// The value, unless it is lent where it lies.
    held: Option<Value>,
    /// Where the bytes of small collections are changed, one after the other.
    scratch: &'a mut Vec<u8>,
    /// The key that will be made, and its access bits.
    key: &'a [u8],
    access: u32,
    changed: bool,
    /// The spare bytes that a value had when it was lent where it lies.
    spare: usize,
    kind: PhantomData<T>,
}

impl<'a, T: Typed> ValueGuard<'a, T> {
    /// Lends what is in `place`; `None` if it is of another type.
    #[inline(always)]
    pub(super) fn existing(
        key_entry: KeyEntry<'a>,
        key: &'a [u8],
        scratch: &'a mut Vec<u8>,
    ) -> Option<ValueGuard<'a, T>> {
        let entry = key_entry.entry().expect("the caller found a key");
        let (mut held, mut spare) = (None, 0);
        match entry.small() {
            Some((encoding, bytes)) => held = Some(copy_inline::<T>(encoding, bytes, scratch)?),
            None => spare = entry.object().filter(|value| T::of_owned(value).is_some())?.spare_bytes(),
        }
        Some(ValueGuard { key_entry, held, scratch, key, access: 0, changed: false, spare, kind: PhantomData })
    }

    /// Lends an empty value for a key that is not there.
    #[inline(always)]
    pub(super) fn new(key_entry: KeyEntry<'a>, key: &'a [u8], access: u32, empty: T, scratch: &'a mut Vec<u8>) -> Self {
        ValueGuard {
            key_entry,
            held: Some(empty.into_value()),
            scratch,
            key,
            access,
            changed: true,
            spare: 0,
            kind: PhantomData,
        }
    }

    /// The value has ended, and what is put in now is another one.
    pub fn clear_expire(&mut self) {
        self.key_entry.set_expire(None);
    }

    /// Puts a value back that was taken out.
    fn write_back(&mut self, mut value: Value) {
        if !self.changed {
            *self.scratch = value.into_buffer();
        } else if value.should_delete() {
            self.key_entry.take();
            *self.scratch = value.into_buffer();
        } else {
            self.key_entry.schedule_field_expiry(&mut value);
            let fits = value.as_inline().filter(|(_, bytes)| NewValue::fits(bytes));
            match fits {
                Some((encoding, bytes)) => self.key_entry.set(self.key, self.access, NewValue::Small(encoding, bytes)),
                None => return self.key_entry.set(self.key, self.access, NewValue::Object(Box::new(value))),
            }
            *self.scratch = value.into_buffer();
        }
    }
}

/// A copy of a small collection in the scratch buffer, if it is a `T`.
#[inline]
fn copy_inline<T: Typed>(encoding: InlineEncoding, bytes: &[u8], scratch: &mut Vec<u8>) -> Option<Value> {
    let mut buffer = std::mem::take(scratch);
    buffer.clear();
    buffer.extend_from_slice(bytes);
    let value = Value::from_inline(encoding, buffer);
    if T::of_owned(&value).is_none() {
        *scratch = value.into_buffer();
        return None;
    }
    Some(value)
}

impl<T: Typed> Drop for ValueGuard<'_, T> {
    fn drop(&mut self) {
        match self.held.take() {
            Some(value) => self.write_back(value),
            None if self.changed => self.key_entry.on_value_changed(self.spare),
            None => {}
        }
    }
}

impl<T: Typed> Deref for ValueGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        let value = match &self.held {
            Some(value) => value,
            None => self.key_entry.entry().and_then(|e| e.object()).expect("what is not held lies in the entry"),
        };
        T::of_owned(value).expect("checked when it was borrowed")
    }
}

impl<T: Typed> DerefMut for ValueGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.changed = true;
        let value = match (&mut self.held, &mut self.key_entry.state) {
            (Some(value), _) => value,
            (None, KeyEntryState::Occupied(entry)) => entry.object_mut().expect("what is not held lies in the entry"),
            (None, KeyEntryState::Vacant(_) | KeyEntryState::Removed) => unreachable!("a new value is held"),
        };
        T::of_mut(value).expect("checked when it was borrowed")
    }
}
