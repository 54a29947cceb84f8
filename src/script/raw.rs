//! What functions in C need that scripts call: arguments, texts, errors, and a look at the time.
//!
//! *Duty:* [`closure`] makes one; [`Steps`] counts what it does, across calls, and looks up after so many; [`Text`] is
//! what it writes. Also when Lua's hook looks up beside its count. *Does not know:* what looking up does; that is a
//! function of Lua that [`begin`] is given.
//! *Invariants:* errors of Lua jump over functions in C: between a call into Lua that can raise one and its caller there
//! is never a value to drop. Buffers are therefore Lua's. Such a function costs a tenth of one that mlua makes.
//! *Counterpart in C Redis:* `deps/lua/src/lauxlib.c`.

#![allow(unsafe_code)]

use std::mem::MaybeUninit;
use std::os::raw::{c_char, c_int};

use mlua::{AnyUserData, Function, Lua, Table, Value, ffi};

use crate::base::copy;

/// Steps between two looks at the time: some 5 ms.
const STEPS_PER_CHECK: usize = 2_000_000;
/// How many bytes are copied or compared in the time of a step.
pub const BYTES_PER_STEP: usize = 16;

/// Where the registry has what [`closure`] binds.
const COUNTER: &str = "steps";
const TIMEOUT_CHECK: &str = "look up";

/// Once in each state, before the first [`closure`]. `look_up` raises an error when the script is to end.
pub fn init(lua: &Lua, timeout_check: Function) -> mlua::Result<()> {
    lua.set_named_registry_value(COUNTER, new_userdata(lua, STEPS_PER_CHECK)?)?;
    lua.set_named_registry_value(TIMEOUT_CHECK, timeout_check)
}

/// A list of texts.
///
/// # Safety
/// For functions that Lua calls; errors jump over them. `texts` needs no dropping.
pub unsafe fn push_list<'a>(state: *mut ffi::lua_State, strings: impl ExactSizeIterator<Item = &'a [u8]>) {
    // SAFETY: the table and one text at a time are on the stack, and then the table alone.
    unsafe {
        ffi::lua_createtable(state, c_int::try_from(strings.len()).unwrap_or(0), 0);
        for (index, text) in strings.enumerate() {
            ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len());
            ffi::lua_rawseti(state, -2, index as i64 + 1);
        }
    }
}

/// Plain data in a block of Lua's.
pub fn new_userdata<T: Copy>(lua: &Lua, data: T) -> mlua::Result<AnyUserData> {
    const { assert!(align_of::<T>() <= 8) };
    // SAFETY: the block has this size, and Lua aligns for all plain types.
    unsafe { lua.exec_raw((), |state| ffi::lua_newuserdata(state, size_of::<T>()).cast::<T>().write(data)) }
}

/// Lends the data of a [`block`] of this type.
///
/// # Safety
/// It is one.
pub unsafe fn with_userdata<T: Copy, R>(userdata: &AnyUserData, f: impl FnOnce(&mut T) -> R) -> R {
    // SAFETY: a block does not move, and lives as long as this value. A copy is lent, so `act` may do what it likes.
    unsafe {
        let data_ptr = userdata.to_pointer().cast::<T>().cast_mut();
        let mut data = data_ptr.read();
        let result = f(&mut data);
        data_ptr.write(data);
        result
    }
}

/// A function in C. `own` is its third upvalue; the first two are for [`Steps`].
///
/// # Safety
/// `function` expects an `own` like this one.
pub unsafe fn closure(lua: &Lua, function: ffi::lua_CFunction, upvalue: Value) -> mlua::Result<Function> {
    let counter: AnyUserData = lua.named_registry_value(COUNTER)?;
    let timeout_check: Function = lua.named_registry_value(TIMEOUT_CHECK)?;
    // SAFETY: the closure takes the three values from the stack.
    unsafe { lua.exec_raw((counter, timeout_check, upvalue), |state| ffi::lua_pushcclosure(state, function, 3)) }
}

/// A function in C, and its name.
pub type CFunctionEntry = (&'static str, ffi::lua_CFunction);

/// Puts a [`closure`] of each into a table.
///
/// # Safety
/// All expect an `own` like this one.
pub unsafe fn register_functions(
    lua: &Lua,
    table: &Table,
    entries: &[CFunctionEntry],
    upvalue: &Value,
) -> mlua::Result<()> {
    for (name, function) in entries {
        // SAFETY: as the caller promises.
        table.raw_set(*name, unsafe { closure(lua, *function, upvalue.clone())? })?;
    }
    Ok(())
}

/// Lets the hook of this state look up at the end of each cycle of the collector, beside its count of instructions:
/// few instructions can join or copy texts for minutes, but not without leaving some to collect.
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

/// Lets the collector find something that nobody uses. Takes its metatable from the stack.
///
/// # Safety
/// For functions that Lua calls; errors jump over them.
unsafe fn create_gc_sentinel(state: *mut ffi::lua_State) {
    // SAFETY: the value has its metatable before it leaves the stack.
    unsafe {
        ffi::lua_newuserdata(state, 0);
        ffi::lua_insert(state, -2);
        ffi::lua_setmetatable(state, -2);
        ffi::lua_settop(state, -2);
    }
}

/// # Safety
/// For Lua's collector to call, as the closure of `hook_gc_cycles`. Hooks do not run in it, but right after it.
unsafe extern "C-unwind" fn on_gc_cycle(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the hook stays what it is, only sooner.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        create_gc_sentinel(state);
        set_hook_count(state, 1);
    }
    0
}

/// Lets the hook run after so many instructions.
///
/// # Safety
/// The state is one that runs.
unsafe fn set_hook_count(state: *mut ffi::lua_State, count: c_int) {
    // SAFETY: as the caller promises.
    unsafe { ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::lua_gethookmask(state), count) };
}

/// The same for the state that runs now.
pub fn schedule_hook(lua: &Lua, instructions: u32) -> mlua::Result<()> {
    // SAFETY: nothing is left on the stack.
    unsafe { lua.exec_raw((), |state| set_hook_count(state, instructions as c_int)) }
}

/// What is left until the next look. It lies in the first upvalue of each function; the second is what looks up.
#[derive(Clone, Copy)]
pub struct StepBudget {
    state: *mut ffi::lua_State,
    left: *mut usize,
}

impl StepBudget {
    /// # Safety
    /// For functions of [`closure`], while they run.
    pub unsafe fn of(state: *mut ffi::lua_State) -> StepBudget {
        // SAFETY: `closure` has put it there.
        StepBudget { state, left: unsafe { ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast() } }
    }

    /// `false`: the script is to end, and the error to raise is on the stack.
    #[inline]
    pub fn spend(self, steps: usize) -> bool {
        // SAFETY: as `of` was promised.
        unsafe {
            if steps < *self.left {
                *self.left -= steps;
                return true;
            }
            *self.left = STEPS_PER_CHECK;
        }
        self.check_timeout()
    }

    /// Looks up at once; the answer is as for `spend`.
    #[cold]
    pub fn check_timeout(self) -> bool {
        // SAFETY: as `of` was promised. What looks up is called protected, in the one place of the stack that callers
        // leave.
        unsafe {
            ffi::lua_pushvalue(self.state, ffi::lua_upvalueindex(2));
            ffi::lua_pcall(self.state, 0, 0, 0) == 0
        }
    }

    /// The same, where an error may be raised: nothing of the caller waits to be dropped.
    ///
    /// # Safety
    /// An error of Lua may jump over the caller.
    #[inline]
    pub unsafe fn spend_or_raise(self, steps: usize) {
        if !self.spend(steps) {
            // SAFETY: the error is on the stack.
            unsafe { ffi::lua_error(self.state) };
        }
    }
}

/// How long a text may be that needs no memory of Lua's.
const INLINE_CAPACITY: usize = 512;
/// What is copied between two looks.
pub const COPY_CHUNK_LEN: usize = 8 * 1024 * 1024;

/// A text in the making. A long one lies in a block of Lua's, which is freed by its collector.
pub struct LuaBuffer {
    pub state: *mut ffi::lua_State,
    pub steps: StepBudget,
    /// The place on the stack of the block.
    slot: c_int,
    heap: *mut u8,
    capacity: usize,
    pub len: usize,
    inline: [MaybeUninit<u8>; INLINE_CAPACITY],
}

/// Each function here is for callers that errors of Lua may jump over.
impl LuaBuffer {
    /// Takes the next place on the stack.
    pub unsafe fn new(state: *mut ffi::lua_State) -> LuaBuffer {
        // SAFETY: callers are functions of `closure`, and have a free place on the stack.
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

    /// Makes room for so many bytes more.
    #[inline]
    pub unsafe fn reserve(&mut self, additional: usize) {
        if additional <= self.capacity - self.len {
            return;
        }
        let needed = self.len.saturating_add(additional);
        let capacity = needed.max(self.capacity.saturating_mul(2));
        // SAFETY: the old block stays on the stack until its bytes are in the new one.
        unsafe {
            let heap = ffi::lua_newuserdata(self.state, capacity).cast::<u8>();
            std::ptr::copy_nonoverlapping(self.bytes(), heap, self.len);
            ffi::lua_replace(self.state, self.slot);
            (self.heap, self.capacity) = (heap, capacity);
        }
    }

    /// `bytes` may be those of a value of Lua's, but not of this text.
    #[inline]
    pub unsafe fn push(&mut self, bytes: &[u8]) {
        // SAFETY: there is room, and the two do not overlap.
        unsafe {
            self.reserve(bytes.len());
            copy::short(bytes, self.bytes().add(self.len));
        }
        self.len += bytes.len();
        if bytes.len() > BYTES_PER_STEP {
            // SAFETY: as the caller promises.
            unsafe { self.steps.spend_or_raise(bytes.len() / BYTES_PER_STEP) };
        }
    }

    /// Leaves what has been written so far on the stack, as a string.
    pub unsafe fn push_copy(&mut self) {
        // SAFETY: so many bytes have been written.
        unsafe { ffi::lua_pushlstring(self.state, self.bytes().cast::<c_char>(), self.len) };
    }

    /// Leaves the text on the stack as a string.
    pub unsafe fn finish(mut self) {
        // SAFETY: as the caller promises.
        unsafe { self.push_copy() };
    }
}

/// An argument that is a string, or a number that becomes one.
///
/// # Safety
/// An error of Lua may jump over the caller; the value stays on the stack for as long as the bytes are used.
pub unsafe fn string<'a>(state: *mut ffi::lua_State, at: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: Lua gives the bytes and their number.
    unsafe {
        let bytes = ffi::luaL_checklstring(state, at, &mut len);
        std::slice::from_raw_parts(bytes.cast(), len)
    }
}

/// An argument that is a number, or a string that spells one: that may be long.
///
/// # Safety
/// For functions of [`closure`]; errors jump over them.
#[inline(always)]
pub unsafe fn number(state: *mut ffi::lua_State, at: c_int) -> f64 {
    // SAFETY: as the caller promises.
    unsafe {
        if ffi::lua_type(state, at) == ffi::LUA_TNUMBER {
            ffi::lua_tonumber(state, at)
        } else {
            number_from_string(state, at)
        }
    }
}

/// # Safety
/// As for [`number`].
#[cold]
unsafe fn number_from_string(state: *mut ffi::lua_State, at: c_int) -> f64 {
    // SAFETY: as the caller promises.
    unsafe {
        StepBudget::of(state).spend_or_raise(bytes_at(state, at).len());
        ffi::luaL_checknumber(state, at)
    }
}

/// # Safety
/// For functions that Lua calls; errors jump over them.
pub unsafe fn push_string(state: *mut ffi::lua_State, bytes: &[u8]) {
    // SAFETY: Lua copies the bytes.
    unsafe { ffi::lua_pushlstring(state, bytes.as_ptr().cast(), bytes.len()) };
}

/// The bytes of a string on the stack.
///
/// # Safety
/// There is a string or a number, and it stays there for as long as the bytes are used.
pub unsafe fn bytes_at<'a>(state: *mut ffi::lua_State, at: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: Lua gives the bytes and their number; nothing for what is no string.
    unsafe {
        let bytes = ffi::lua_tolstring(state, at, &mut len);
        if bytes.is_null() { &[] } else { std::slice::from_raw_parts(bytes.cast(), len) }
    }
}

/// `luaL_error`.
///
/// # Safety
/// For functions that Lua calls; the error jumps over them.
pub unsafe fn raise_error(state: *mut ffi::lua_State, message: &[u8]) -> c_int {
    // SAFETY: the two texts are on the stack when they are joined.
    unsafe {
        ffi::luaL_where(state, 1);
        ffi::lua_pushlstring(state, message.as_ptr().cast(), message.len());
        ffi::lua_concat(state, 2);
        ffi::lua_error(state)
    }
}
