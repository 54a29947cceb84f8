//! `BufferParts`: how an entry refers to a string that has its own buffer.
//!
//! A short buffer is a `Vec` that the entry owns. From `SHARED_MIN` bytes on it is a [`SharedBytes`], to which replies
//! can refer. Both forms store the string's address and length, so reading does not depend on the form.
//!
//! Invariants: the parts own one `Vec` or one reference, until `BufferParts::into_removed` or `BufferParts::edit`
//! consumes them.
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::sync::Arc;

use redstart_base::shared_bytes::{SHARED_MIN, SharedBuffer, SharedBytes};

use super::RemovedValue;

/// The size of the parts in an entry, in bytes.
pub(super) const RAW_PARTS: usize = 24;
/// Marks `BufferParts::owner` as a pointer. Neither a capacity nor a user-space address has this bit.
const IS_SHARED: u64 = 1 << 63;

#[derive(Clone, Copy)]
pub(super) struct BufferParts {
    pub address: *mut u8,
    pub len: usize,
    /// The capacity of the `Vec`, or the address of the shared buffer with `IS_SHARED` set.
    owner: u64,
}

impl BufferParts {
    pub fn of_vec(vec: Vec<u8>) -> BufferParts {
        if vec.len() >= SHARED_MIN {
            return BufferParts::of_shared(SharedBytes::new(vec));
        }
        let mut vec = ManuallyDrop::new(vec);
        BufferParts { address: vec.as_mut_ptr(), len: vec.len(), owner: vec.capacity() as u64 }
    }

    pub fn of_shared(shared: SharedBytes) -> BufferParts {
        shared.set_stored(true);
        let (address, len) = (shared.as_ptr().cast_mut(), shared.len());
        BufferParts { address, len, owner: Arc::into_raw(shared.0) as u64 | IS_SHARED }
    }

    #[inline]
    pub fn from_words([address, len, owner]: [u64; 3]) -> BufferParts {
        BufferParts { address: address as usize as *mut u8, len: len as usize, owner }
    }

    pub fn to_words(self) -> [u64; 3] {
        [self.address as u64, self.len as u64, self.owner]
    }

    /// Returns the reference that the parts own, without changing its count. Returns `None` for a `Vec`.
    ///
    /// # Safety
    /// The parts must not have been consumed, and must not be consumed while the result is in use.
    #[inline]
    pub unsafe fn shared(self) -> Option<ManuallyDrop<SharedBytes>> {
        let pointer = (self.owner & !IS_SHARED) as usize as *const SharedBuffer;
        // SAFETY: the pointer came from `Arc::into_raw`, and the caller guarantees that its reference is still owned.
        (self.owner & IS_SHARED != 0).then(|| ManuallyDrop::new(SharedBytes(unsafe { Arc::from_raw(pointer) })))
    }

    /// # Safety
    /// The parts must not have been consumed.
    pub unsafe fn capacity(self) -> usize {
        // SAFETY: guaranteed by the caller.
        unsafe { self.shared() }.map_or(self.owner as usize, |shared| shared.capacity())
    }

    /// Takes ownership of the buffer.
    ///
    /// # Safety
    /// The parts must not have been consumed, and no copy of them may be used afterwards.
    pub unsafe fn into_removed(self) -> RemovedValue {
        // SAFETY: guaranteed by the caller.
        match unsafe { self.shared() } {
            Some(shared) => {
                shared.set_stored(false);
                RemovedValue::Shared(ManuallyDrop::into_inner(shared))
            }
            // SAFETY: these are the parts of a `Vec` that has no other owner.
            None => RemovedValue::Buffer(unsafe { Vec::from_raw_parts(self.address, self.len, self.owner as usize) }),
        }
    }

    /// Calls `edit` on the buffer, or on a copy if replies refer to it. Returns the new parts and the result of `edit`.
    ///
    /// # Safety
    /// Same as for `into_removed`.
    pub unsafe fn edit<R>(self, edit: impl FnOnce(&mut Vec<u8>) -> R) -> (BufferParts, R) {
        // SAFETY: guaranteed by the caller.
        match unsafe { self.into_removed() } {
            RemovedValue::Shared(mut shared) => {
                let result = edit(shared.make_mut());
                (BufferParts::of_shared(shared), result)
            }
            RemovedValue::Buffer(mut vec) => {
                let result = edit(&mut vec);
                (BufferParts::of_vec(vec), result)
            }
            RemovedValue::Plain | RemovedValue::Object(_) => unreachable!("the parts describe a buffer"),
        }
    }
}
