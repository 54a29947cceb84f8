//! `SharedBytes`: a reference-counted buffer for a large string.
//!
//! A request, a key and any number of unsent replies can refer to the same buffer, so that neither SET nor GET copies
//! a large value. The count is atomic, because the background thread frees values.
//!
//! Invariants: the bytes never change while more than one reference exists. At most one key holds a buffer.
//!
//! Counterpart in C Redis: the `refcount` of a string object.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Strings of at least this length are stored in a shared buffer. Shorter ones are cheaper to copy.
pub const SHARED_MIN: usize = 8 * 1024;

#[derive(Debug)]
pub struct SharedBuffer {
    bytes: Vec<u8>,
    /// True while a key holds this buffer, which is then part of the dataset.
    is_stored: AtomicBool,
}

#[derive(Clone, Debug)]
pub struct SharedBytes(pub Arc<SharedBuffer>);

impl SharedBytes {
    pub fn new(bytes: Vec<u8>) -> SharedBytes {
        SharedBytes(Arc::new(SharedBuffer { bytes, is_stored: AtomicBool::new(false) }))
    }

    pub fn capacity(&self) -> usize {
        self.0.bytes.capacity()
    }

    /// Returns true if this is the only reference, so that dropping it frees the buffer.
    pub fn is_unique(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub fn is_stored(&self) -> bool {
        self.0.is_stored.load(Relaxed)
    }

    pub fn set_stored(&self, is_stored: bool) {
        self.0.is_stored.store(is_stored, Relaxed);
    }

    /// Returns this reference's share of the memory that is allocated only because of such references. That is 0 while
    /// a key holds the buffer.
    pub(crate) fn retained_bytes(&self) -> usize {
        if self.is_stored() { 0 } else { self.capacity() / Arc::strong_count(&self.0) }
    }

    /// Returns the bytes for modification. Copies them first if other references exist.
    pub fn make_mut(&mut self) -> &mut Vec<u8> {
        if !self.is_unique() {
            self.set_stored(false);
            *self = SharedBytes::new(self.to_vec());
        }
        &mut Arc::get_mut(&mut self.0).expect("the buffer has no other reference").bytes
    }

    /// Returns the buffer if this is the only reference.
    pub(crate) fn into_unique(self) -> Option<Vec<u8>> {
        Arc::into_inner(self.0).map(|buffer| buffer.bytes)
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modification_leaves_other_references_unchanged_and_charges_them() {
        let mut key = SharedBytes::new(vec![1; 100]);
        key.set_stored(true);
        let replies = [key.clone(), key.clone()];
        assert_eq!(replies[0].retained_bytes(), 0);
        key.make_mut()[0] = 2;
        assert_eq!((key[0], replies[0][0]), (2, 1));
        assert_eq!(replies.each_ref().map(SharedBytes::retained_bytes), [50, 50]);
        let address = key.as_ptr();
        assert_eq!(key.make_mut().as_ptr(), address, "a unique buffer is modified in place");
    }
}
