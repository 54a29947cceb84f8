//! `ValueBudget`: the limit on the number of values in a reply, a JSON text or a MessagePack string.
//!
//! A table can occur many times within one value, and is written out each time. After `t = {t, t}` has run 30 times,
//! `t` takes 3 KB, but expands to two billion values.
//!
//! Invariants: a value in which no table occurs twice is never refused, whatever its size.
//!
//! Counterpart in C Redis: none.

#![allow(unsafe_code)]

use mlua::ffi;

use super::internals::heap_size;

/// The number of values that a conversion may write in addition to those that fit into the Lua heap.
const MAX_REPEATED_VALUES: usize = 4_000_000;
/// The least heap space that an element or a key of a table takes.
const BYTES_PER_VALUE: usize = 2 * size_of::<usize>();

/// The number of values that a conversion may still write.
pub struct ValueBudget(usize);

impl ValueBudget {
    /// # Safety
    /// `state` must be a live Lua thread.
    #[inline]
    pub unsafe fn new(state: *mut ffi::lua_State) -> ValueBudget {
        // SAFETY: guaranteed by this function's safety contract.
        ValueBudget(MAX_REPEATED_VALUES + unsafe { heap_size(state) } / BYTES_PER_VALUE)
    }

    /// Counts one value. Returns false if the conversion must be refused.
    #[inline]
    pub fn take(&mut self) -> bool {
        self.0 = self.0.saturating_sub(1);
        self.0 > 0
    }
}
