//! Building blocks for raw Lua C functions: arguments, string buffers, errors and timeout checks.
//!
//! A raw C function costs about a tenth of one created by mlua. `closure` creates one, `StepBudget` counts its work
//! across calls and triggers the timeout check, and `LuaBuffer` collects its output. The timeout check is the Lua
//! function passed to `init`. This module also makes the instruction hook fire after each GC cycle.
//!
//! Invariants: Lua errors longjmp over C functions, so no value that needs dropping may be alive across a Lua call that
//! can raise an error. Buffers are therefore owned by Lua.
//!
//! Counterpart in C Redis: `deps/lua/src/lauxlib.c`.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::fmt;
use std::io::Write;
use std::mem::MaybeUninit;
use std::os::raw::{c_char, c_int};

use mlua::{AnyUserData, Function, Lua, Table, Value, ffi};
use redstart_base::copy;

/// Work steps that Lua C functions may perform between two script timeout checks, about 5 ms of work.
const STEPS_PER_CHECK: usize = 2_000_000;
/// Bytes copied or compared that count as one work step in `StepBudget`.
pub const BYTES_PER_STEP: usize = 16;

/// Lua registry keys of the two upvalues that `closure` binds to every function: the step counter and the timeout check
/// function.
const COUNTER: &str = "steps";
const TIMEOUT_CHECK: &str = "look up";

/// Prepares a Lua state for raw C functions. Must be called once, before the first call of `closure`. `timeout_check`
/// raises an error if the script must be aborted.
pub fn init(lua: &Lua, timeout_check: Function) -> mlua::Result<()> {
    lua.set_named_registry_value(COUNTER, new_userdata(lua, STEPS_PER_CHECK)?)?;
    lua.set_named_registry_value(TIMEOUT_CHECK, timeout_check)
}

/// Pushes a table that contains `strings` as a list.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so neither `strings` nor the
/// caller's locals may need dropping.
pub unsafe fn push_list<'a>(state: *mut ffi::lua_State, strings: impl ExactSizeIterator<Item = &'a [u8]>) {
    // SAFETY: the stack holds the table and one string at a time, and only the table at the end.
    unsafe {
        ffi::lua_createtable(state, c_int::try_from(strings.len()).unwrap_or(0), 0);
        fill_list(state, strings);
    }
}

/// Stores `strings` from index 1 on in the table on top of the stack.
///
/// # Safety
/// Same requirements as `push_list`.
pub unsafe fn fill_list<'a>(state: *mut ffi::lua_State, strings: impl Iterator<Item = &'a [u8]>) {
    for (index, text) in (1..).zip(strings) {
        // SAFETY: each string is pushed and then popped.
        unsafe {
            push_string(state, text);
            ffi::lua_rawseti_(state, -2, index);
        }
    }
}

/// Copies plain data into a new Lua userdata.
pub fn new_userdata<T: Copy>(lua: &Lua, data: T) -> mlua::Result<AnyUserData> {
    const { assert!(align_of::<T>() <= 8) };
    // SAFETY: the userdata has the size of `T`, and Lua aligns it for all primitive types.
    unsafe { lua.exec_raw((), |state| ffi::lua_newuserdata(state, size_of::<T>()).cast::<T>().write(data)) }
}

/// Creates a Lua C closure. `upvalue` becomes its third upvalue; the first two are used by `StepBudget`.
///
/// # Safety
/// `upvalue` must have the type that `function` expects.
pub unsafe fn closure(lua: &Lua, function: ffi::lua_CFunction, upvalue: Value) -> mlua::Result<Function> {
    let counter: AnyUserData = lua.named_registry_value(COUNTER)?;
    let timeout_check: Function = lua.named_registry_value(TIMEOUT_CHECK)?;
    // SAFETY: the C closure consumes the three values on the stack.
    unsafe { lua.exec_raw((counter, timeout_check, upvalue), |state| ffi::lua_pushcclosure(state, function, 3)) }
}

/// Name and implementation of a Lua C function.
pub type CFunctionEntry = (&'static str, ffi::lua_CFunction);

/// Adds a `closure` for each entry to `table`.
///
/// # Safety
/// `upvalue` must have the type that every function expects.
pub unsafe fn register_functions(
    lua: &Lua,
    table: &Table,
    entries: &[CFunctionEntry],
    upvalue: &Value,
) -> mlua::Result<()> {
    for (name, function) in entries {
        // SAFETY: guaranteed by this function's safety contract.
        table.raw_set(*name, unsafe { closure(lua, *function, upvalue.clone())? })?;
    }
    Ok(())
}

/// Makes the instruction hook, which runs the timeout check, also fire at the end of each GC cycle. Counting
/// instructions is not enough: a few instructions can spend minutes concatenating or copying strings. Such work always
/// produces garbage, so it triggers GC cycles.
pub fn hook_gc_cycles(lua: &Lua) -> mlua::Result<()> {
    // SAFETY: the closure leaves nothing on the stack.
    unsafe {
        lua.exec_raw((), |state| {
            ffi::lua_createtable(state, 0, 1);
            ffi::lua_pushvalue(state, -1);
            ffi::lua_pushcclosure(state, on_gc_cycle, 1);
            ffi::lua_setfield(state, -2, c"__gc".as_ptr());
            create_gc_sentinel(state);
        })
    }
}

/// Creates an unreferenced userdata whose finalizer runs in the next GC cycle. Pops its metatable from the stack.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn create_gc_sentinel(state: *mut ffi::lua_State) {
    // SAFETY: the metatable is set before the userdata is popped.
    unsafe {
        ffi::lua_newuserdata(state, 0);
        ffi::lua_insert(state, -2);
        ffi::lua_setmetatable(state, -2);
        ffi::lua_settop(state, -2);
    }
}

/// Lua finalizer that runs once per GC cycle. Creates a new unreferenced userdata for the next cycle and schedules the
/// Lua count hook. Hooks are disabled inside a finalizer, so the hook fires right after it.
///
/// # Safety
/// Must only be called by Lua's collector, as the closure created by `hook_gc_cycles`.
unsafe extern "C-unwind" fn on_gc_cycle(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the Lua count hook keeps its function; only its instruction count is lowered.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        create_gc_sentinel(state);
        set_hook_count(state, 1);
    }
    0
}

/// Makes the Lua count hook fire after `count` instructions.
///
/// # Safety
/// `state` must be a running Lua thread.
unsafe fn set_hook_count(state: *mut ffi::lua_State, count: c_int) {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::lua_gethookmask(state), count) };
}

/// Makes the count hook of the current Lua thread fire after the given number of instructions.
pub fn schedule_hook(lua: &Lua, instructions: u32) -> mlua::Result<()> {
    // SAFETY: nothing is left on the stack.
    unsafe { lua.exec_raw((), |state| set_hook_count(state, instructions as c_int)) }
}

/// The number of work steps left until the next timeout check. In each function created by `closure`, this counter is
/// the first upvalue and the timeout check function is the second.
#[derive(Clone, Copy)]
pub struct StepBudget {
    state: *mut ffi::lua_State,
    left: *mut usize,
}

impl StepBudget {
    /// # Safety
    /// Must only be called from a running function created by `closure`, and the result is only valid during that call.
    pub unsafe fn of(state: *mut ffi::lua_State) -> StepBudget {
        // SAFETY: `closure` stored the step counter in this upvalue.
        StepBudget { state, left: unsafe { ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast() } }
    }

    /// Subtracts `steps` from the work budget, and runs the script timeout check if the budget is used up. Returns
    /// false if the script must be aborted; the error to raise is then on the Lua stack.
    #[inline]
    pub fn spend(self, steps: usize) -> bool {
        // SAFETY: the pointer to the step counter is valid by the safety contract of `StepBudget::of`.
        unsafe {
            if steps < *self.left {
                *self.left -= steps;
                return true;
            }
            *self.left = STEPS_PER_CHECK;
        }
        self.check_timeout()
    }

    /// Runs the script timeout check immediately. Returns false if the script must be aborted; the error to raise is
    /// then on the Lua stack.
    #[cold]
    pub fn check_timeout(self) -> bool {
        // SAFETY: the upvalue is valid by the safety contract of `StepBudget::of`. The timeout check runs in protected
        // mode and uses the one Lua stack slot that callers keep free.
        unsafe {
            ffi::lua_pushvalue(self.state, ffi::lua_upvalueindex(2));
            ffi::lua_pcall(self.state, 0, 0, 0) == 0
        }
    }

    /// Like `spend`, but raises the Lua error if the script must be aborted.
    ///
    /// # Safety
    /// A Lua error may longjmp over the caller, so the caller must not hold values that need dropping.
    #[inline]
    pub unsafe fn spend_or_raise(self, steps: usize) {
        if !self.spend(steps) {
            // SAFETY: the error is on the stack.
            unsafe { ffi::lua_error(self.state) };
        }
    }

    /// Returns the first offset in `bytes` that `find` reports. `find` gets one chunk at a time, so that the search can
    /// be aborted.
    ///
    /// # Safety
    /// Same requirements as `spend_or_raise`.
    #[inline]
    pub unsafe fn search(self, bytes: &[u8], find: impl Fn(&[u8]) -> Option<usize>) -> Option<usize> {
        for (index, chunk) in bytes.chunks(COPY_CHUNK_LEN).enumerate() {
            let found = find(chunk);
            // SAFETY: guaranteed by this function's safety contract.
            unsafe { self.spend_or_raise(found.unwrap_or(chunk.len()) / BYTES_PER_STEP) };
            if let Some(offset) = found {
                return Some(index * COPY_CHUNK_LEN + offset);
            }
        }
        None
    }
}

/// Capacity of the inline storage of a `LuaBuffer`.
const INLINE_CAPACITY: usize = 512;
/// Maximum bytes to copy before the work is counted in `StepBudget`, which may run the script timeout check.
pub const COPY_CHUNK_LEN: usize = 8 * 1024 * 1024;

/// A string builder. Short contents are stored inline, and longer contents in a userdata that Lua's collector frees.
pub struct LuaBuffer {
    pub state: *mut ffi::lua_State,
    pub steps: StepBudget,
    /// Lua stack index of the userdata that holds long contents.
    slot: c_int,
    heap: *mut u8,
    capacity: usize,
    pub len: usize,
    inline: [MaybeUninit<u8>; INLINE_CAPACITY],
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl LuaBuffer {
    /// Creates an empty buffer, which occupies the next stack slot.
    pub unsafe fn new(state: *mut ffi::lua_State) -> LuaBuffer {
        // SAFETY: the caller is a function created by `closure` and has a free stack slot.
        let (slot, steps) = unsafe {
            ffi::lua_pushnil(state);
            (ffi::lua_gettop(state), StepBudget::of(state))
        };
        LuaBuffer {
            state,
            steps,
            slot,
            heap: std::ptr::null_mut(),
            capacity: INLINE_CAPACITY,
            len: 0,
            inline: [MaybeUninit::uninit(); INLINE_CAPACITY],
        }
    }

    pub fn bytes(&mut self) -> *mut u8 {
        if self.heap.is_null() { self.inline.as_mut_ptr().cast() } else { self.heap }
    }

    /// Reserves space for `additional` more bytes.
    #[inline]
    pub unsafe fn reserve(&mut self, additional: usize) {
        if additional <= self.capacity - self.len {
            return;
        }
        let needed = self.len.saturating_add(additional);
        let capacity = needed.max(self.capacity.saturating_mul(2));
        // SAFETY: the old userdata stays on the stack until its bytes are copied to the new one.
        unsafe {
            let heap = ffi::lua_newuserdata(self.state, capacity).cast::<u8>();
            std::ptr::copy_nonoverlapping(self.bytes(), heap, self.len);
            ffi::lua_replace(self.state, self.slot);
            (self.heap, self.capacity) = (heap, capacity);
        }
    }

    /// Appends `bytes`, which may point into a Lua value but not into this buffer.
    #[inline]
    pub unsafe fn push(&mut self, bytes: &[u8]) {
        // SAFETY: space has been reserved, and source and destination do not overlap.
        unsafe {
            self.reserve(bytes.len());
            copy::short(bytes, self.bytes().add(self.len));
        }
        self.len += bytes.len();
        if bytes.len() > BYTES_PER_STEP {
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            unsafe { self.steps.spend_or_raise(bytes.len() / BYTES_PER_STEP) };
        }
    }

    /// Pushes the current contents onto the Lua stack as a string.
    pub unsafe fn push_copy(&mut self) {
        // SAFETY: the first `len` bytes are initialized.
        unsafe { ffi::lua_pushlstring_(self.state, self.bytes().cast::<c_char>(), self.len) };
    }

    /// Consumes the buffer and pushes its contents onto the Lua stack as a string.
    pub unsafe fn finish(mut self) {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe { self.push_copy() };
    }
}

/// Returns argument `at` as a string, converting a number in place. Raises an error for other types.
///
/// # Safety
/// A Lua error may longjmp over the caller, so the caller must not hold values that need dropping. The value must stay
/// on the stack while the bytes are in use.
pub unsafe fn string<'a>(state: *mut ffi::lua_State, at: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: Lua returns a valid pointer and length.
    unsafe {
        let bytes = ffi::luaL_checklstring(state, at, &mut len);
        std::slice::from_raw_parts(bytes.cast(), len)
    }
}

/// Returns argument `at` as a number. A numeric string is converted and charged to the step budget, because it may be
/// long.
///
/// # Safety
/// Must only be called from a function created by `closure`. A Lua error may longjmp over the caller, so the caller
/// must not hold values that need dropping.
#[inline(always)]
pub unsafe fn number(state: *mut ffi::lua_State, at: c_int) -> f64 {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        if ffi::lua_type(state, at) == ffi::LUA_TNUMBER {
            ffi::lua_tonumber(state, at)
        } else {
            number_from_string(state, at)
        }
    }
}

/// # Safety
/// Same requirements as `number`.
#[cold]
unsafe fn number_from_string(state: *mut ffi::lua_State, at: c_int) -> f64 {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        StepBudget::of(state).spend_or_raise(bytes_at(state, at).len());
        ffi::luaL_checknumber(state, at)
    }
}

/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
#[inline]
pub unsafe fn push_string(state: *mut ffi::lua_State, bytes: &[u8]) {
    // Lua passes the pointer to `memcmp` even for no bytes, and that of an empty slice may be dangling.
    let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
    // SAFETY: Lua copies the bytes.
    unsafe { ffi::lua_pushlstring_(state, start, bytes.len()) };
}

/// Returns the bytes of the string at stack index `at`.
///
/// # Safety
/// The value must be a string or number, and must stay on the stack while the bytes are in use.
#[inline]
pub unsafe fn bytes_at<'a>(state: *mut ffi::lua_State, at: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: Lua returns a valid pointer and length, or null for a value that is not a string.
    unsafe {
        let bytes = ffi::lua_tolstring(state, at, &mut len);
        if bytes.is_null() { &[] } else { std::slice::from_raw_parts(bytes.cast(), len) }
    }
}

/// Returns the name of a Lua type.
///
/// # Safety
/// `kind` must be a result of `lua_type`.
pub unsafe fn type_name(state: *mut ffi::lua_State, kind: c_int) -> &'static str {
    // SAFETY: the names are static C strings.
    unsafe { CStr::from_ptr(ffi::lua_typename(state, kind)) }.to_str().unwrap_or_default()
}

/// Raises `message`, prefixed with the caller's position, like `luaL_error`.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
pub unsafe fn raise_error(state: *mut ffi::lua_State, message: &[u8]) -> c_int {
    // SAFETY: both strings are on the stack when they are concatenated.
    unsafe {
        ffi::luaL_where(state, 1);
        ffi::lua_pushlstring(state, message.as_ptr().cast(), message.len());
        ffi::lua_concat(state, 2);
        ffi::lua_error(state)
    }
}

/// Capacity for a formatted error message. A longer one is cut.
const MAX_MESSAGE_LEN: usize = 255;

/// Formats a message without allocating, because a `String` would leak when the error is raised. Returns the bytes,
/// followed by a NUL, and their length.
fn format_message(message: fmt::Arguments<'_>) -> ([u8; MAX_MESSAGE_LEN + 1], usize) {
    let mut text = [0; MAX_MESSAGE_LEN + 1];
    let mut free = &mut text[..MAX_MESSAGE_LEN];
    let _ = free.write_fmt(message);
    let len = MAX_MESSAGE_LEN - free.len();
    (text, len)
}

/// Like `raise_error`, for a short formatted message.
///
/// # Safety
/// Same requirements as `raise_error`.
#[cold]
#[inline(never)]
pub unsafe fn raise_formatted(state: *mut ffi::lua_State, message: fmt::Arguments<'_>) -> ! {
    let (text, len) = format_message(message);
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { raise_error(state, &text[..len]) };
    unreachable!("a Lua error does not return")
}

/// Raises `bad argument #at to 'name' (reason)`.
///
/// # Safety
/// Same requirements as `raise_error`.
#[cold]
#[inline(never)]
pub unsafe fn raise_argument_error(state: *mut ffi::lua_State, at: c_int, reason: fmt::Arguments<'_>) -> ! {
    let (text, _) = format_message(reason);
    // SAFETY: the text ends with a NUL, and Lua copies it.
    unsafe { ffi::luaL_argerror(state, at, text.as_ptr().cast()) };
    unreachable!("a Lua error does not return")
}
