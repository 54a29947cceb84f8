//! `ValueGuard`: mutable, typed access to a collection.
//!
//! The guard hides where the collection is stored. A heap-allocated collection is borrowed in place. An inline or
//! compressed collection is copied out of its entry and written back when the guard is dropped. The caller raises the
//! keyspace events.
//!
//! Invariants: a key whose collection is empty when the guard is dropped is deleted. A new key is inserted only when
//! the guard is dropped, and only if its collection is not empty.
//!
//! Counterpart in C Redis: `hashTypeLookupWriteOrCreate` and similar functions, and `dbDelete` of an emptied key.

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use super::db::{KeyEntry, KeyEntryState};
use super::entry::NewValue;
use crate::value::{InlineEncoding, Typed, Value};

pub struct ValueGuard<'a, T: Typed> {
    key_entry: KeyEntry<'a>,
    /// A copy of a small collection, or the value of a new key. `None` if the guard borrows the value from its entry.
    held: Option<Value>,
    /// The reusable buffer in which inline collections are modified.
    scratch: &'a mut Vec<u8>,
    /// The name and LRU/LFU bits to use if the key has to be created.
    key: &'a [u8],
    access: u32,
    changed: bool,
    /// The value's allocated but unused bytes when the guard was created. Applies to a value that is modified in place.
    spare: usize,
    kind: PhantomData<T>,
}

impl<'a, T: Typed> ValueGuard<'a, T> {
    /// Creates a guard for an existing key. Returns `None` if the value is not a `T`.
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
            None => match entry.object() {
                Some(value) => spare = T::of_owned(value).map(|_| value.spare_bytes())?,
                None => held = Some(entry.decompressed_collection().filter(|value| T::of_owned(value).is_some())?),
            },
        }
        Some(ValueGuard { key_entry, held, scratch, key, access: 0, changed: false, spare, kind: PhantomData })
    }

    /// Creates a guard holding an empty value for a key that does not exist.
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

    /// Clears the key's TTL. Used when the old value has logically ceased to exist and a new one is stored under the
    /// key.
    pub(crate) fn clear_expire(&mut self) {
        self.key_entry.set_expire(None);
    }

    /// Writes a copied or new value back to the key, or deletes the key if the value is empty.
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

/// Copies a small collection that is stored inside its entry into the scratch buffer. Returns `None` if it is not a
/// `T`.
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
            None if self.changed => {
                self.key_entry.on_value_changed(self.spare);
                if let KeyEntryState::Occupied(entry) = &mut self.key_entry.state {
                    entry.compress_modified();
                }
            }
            None => {}
        }
    }
}

impl<T: Typed> Deref for ValueGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        let value = match &self.held {
            Some(value) => value,
            None => self
                .key_entry
                .entry()
                .and_then(|e| e.object())
                .expect("a value not held by the guard is owned by the entry"),
        };
        T::of_owned(value).expect("the type was checked when the guard was created")
    }
}

impl<T: Typed> DerefMut for ValueGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.changed = true;
        let value = match (&mut self.held, &mut self.key_entry.state) {
            (Some(value), _) => value,
            (None, KeyEntryState::Occupied(entry)) => {
                entry.object_mut().expect("a value not held by the guard is owned by the entry")
            }
            (None, KeyEntryState::Vacant(_) | KeyEntryState::Removed) => {
                unreachable!("the guard holds the value of a new key")
            }
        };
        T::of_mut(value).expect("the type was checked when the guard was created")
    }
}
