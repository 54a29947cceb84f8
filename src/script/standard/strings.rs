//! Interruptible `string.find`, `match`, `gmatch`, `gsub`, `rep`, `lower`, `upper` and `reverse`.
//!
//! This file handles arguments and results. The pattern matcher is in `pattern.rs`.
//!
//! Invariants: no value that needs dropping is alive where Lua can raise an error.
//!
//! Counterpart in C Redis: Lua's `string` library (Lua 5.1 Reference Manual, section 5.4).

use std::os::raw::c_int;

use memchr::memmem::{self, Finder};
use mlua::ffi;

use super::CFunctionEntry;
use super::pattern::{Budget, Capture, Match, MatchError, Search};
use crate::libs::format_g;
use crate::raw::{
    BYTES_PER_STEP, COPY_CHUNK_LEN, LuaBuffer, StepBudget, bytes_at, push_string, raise_error, raise_formatted, string,
    type_name,
};

pub const FUNCTIONS: &[CFunctionEntry] = &[
    ("find", find),
    ("match", match_),
    ("gmatch", gmatch),
    // The Lua 5.0 name of `gmatch`.
    ("gfind", gmatch),
    ("gsub", gsub),
    ("rep", rep),
    ("lower", lower),
    ("upper", upper),
    ("reverse", reverse),
];

impl Budget for StepBudget {
    fn spend(&mut self, steps: usize) -> bool {
        StepBudget::spend(*self, steps)
    }
}

/// Special pattern characters. A pattern without any of them is searched for as a plain string.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// # Safety
/// Must only be called by Lua, like all functions in `FUNCTIONS`.
unsafe extern "C-unwind" fn find(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { search(state, true) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn match_(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { search(state, false) }
}

/// Converts a 1-based Lua string position, which counts from the end if negative, to a byte offset clamped to `len`.
fn offset(pos: i64, len: usize) -> usize {
    let pos = if pos < 0 { pos.saturating_add(len as i64 + 1) } else { pos };
    usize::try_from(pos.saturating_sub(1)).unwrap_or(0).min(len)
}

/// Implements `string.find` if `is_find` is true, and `string.match` otherwise.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn search(state: *mut ffi::lua_State, is_find: bool) -> c_int {
    // SAFETY: the arguments stay on the stack while their bytes are in use, and a search frees its allocations before
    // it returns.
    unsafe {
        let (subject, pattern) = (string(state, 1), string(state, 2));
        let from = offset(ffi::luaL_optinteger(state, 3, 1), subject.len());
        let is_plain = |pattern: &[u8]| !pattern.iter().take_while(|b| **b != 0).any(|b| SPECIAL.contains(b));
        if is_find && (ffi::lua_toboolean(state, 4) != 0 || is_plain(pattern)) {
            return match find_plain(&subject[from..], pattern, StepBudget::of(state)) {
                Ok(Some(ahead)) => {
                    ffi::lua_pushinteger(state, (from + ahead + 1) as i64);
                    ffi::lua_pushinteger(state, (from + ahead + pattern.len()) as i64);
                    2
                }
                Ok(None) => return_nil(state),
                Err(error) => raise(state, error),
            };
        }
        let mut found = Match::new();
        match Search::new(subject, pattern, true).next(from, &mut found, &mut StepBudget::of(state)) {
            Ok(true) if is_find => {
                ffi::lua_pushinteger(state, found.start as i64 + 1);
                ffi::lua_pushinteger(state, found.end as i64);
                2 + push_captures(state, subject, found.captures())
            }
            Ok(true) => push_results(state, subject, &found),
            Ok(false) => return_nil(state),
            Err(error) => raise(state, error),
        }
    }
}

/// # Safety
/// One stack slot must be free.
unsafe fn return_nil(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { ffi::lua_pushnil(state) };
    1
}

/// Subject length up to which building a substring searcher does not pay off.
const SHORT_SUBJECT_LEN: usize = 200;

/// Returns the offset of the first occurrence of `needle`. A long subject is searched in chunks so that the search can
/// be aborted.
fn find_plain(subject: &[u8], needle: &[u8], steps: StepBudget) -> Result<Option<usize>, MatchError> {
    if let ([first, others @ ..], ..=SHORT_SUBJECT_LEN) = (needle, subject.len()) {
        let mut at = 0;
        while let Some(ahead) = memchr::memchr(*first, &subject[at..]) {
            at += ahead + 1;
            if subject[at..].starts_with(others) {
                return Ok(Some(at - 1));
            }
        }
        return Ok(None);
    }
    if subject.len() <= COPY_CHUNK_LEN {
        let found = memmem::find(subject, needle);
        let keep_running = steps.spend(found.unwrap_or(subject.len()) / BYTES_PER_STEP);
        return if keep_running { Ok(found) } else { Err(MatchError::Stopped) };
    }
    let finder = Finder::new(needle);
    let slice = COPY_CHUNK_LEN.max(4 * needle.len());
    let mut at = 0;
    loop {
        let end = subject.len().min(at + slice);
        if let Some(ahead) = finder.find(&subject[at..end]) {
            return Ok(Some(at + ahead));
        }
        if !steps.spend((end - at) / BYTES_PER_STEP) {
            return Err(MatchError::Stopped);
        }
        if end == subject.len() {
            return Ok(None);
        }
        at = end + 1 - needle.len();
    }
}

/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn raise(state: *mut ffi::lua_State, error: MatchError) -> c_int {
    // SAFETY: Lua copies the message. For `MatchError::Stopped`, the error is already on the Lua stack.
    unsafe {
        match error {
            MatchError::Pattern(message) => raise_error(state, message.as_bytes()),
            MatchError::Stopped => ffi::lua_error(state),
        }
    }
}

const UNFINISHED_CAPTURE: MatchError = MatchError::Pattern("unfinished capture");

fn whole_match(found: &Match) -> Capture {
    Capture::Closed(found.start, found.end - found.start)
}

/// Returns the capture with a 0-based index. If the pattern has none, the whole match counts as the first.
fn nth_capture(found: &Match, index: usize) -> Option<Capture> {
    found.captures().get(index).copied().or_else(|| (index == 0).then(|| whole_match(found)))
}

/// Pushes the values of `captures` and returns their number.
///
/// # Safety
/// Same requirements as `raise`. The caller must have used at most half of the slots that Lua gives to a C function.
#[inline]
unsafe fn push_captures(state: *mut ffi::lua_State, subject: &[u8], captures: &[Capture]) -> c_int {
    let count = captures.len() as c_int;
    // SAFETY: the slots are either guaranteed to the C function or reserved here.
    unsafe {
        if count > ffi::LUA_MINSTACK / 2 {
            ffi::luaL_checkstack_(state, count, c"too many captures".as_ptr());
        }
        for capture in captures {
            match *capture {
                Capture::Closed(start, len) => push_string(state, &subject[start..start + len]),
                Capture::Position(at) => ffi::lua_pushinteger(state, at as i64 + 1),
                Capture::Open(_) => return raise(state, UNFINISHED_CAPTURE),
            }
        }
    }
    count
}

/// Pushes the captures, or the whole match if the pattern has none. Returns the number of values.
///
/// # Safety
/// Same requirements as `push_captures`.
unsafe fn push_results(state: *mut ffi::lua_State, subject: &[u8], found: &Match) -> c_int {
    let whole = [whole_match(found)];
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { push_captures(state, subject, if found.captures().is_empty() { &whole } else { found.captures() }) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn gmatch(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the iterator closure gets the upvalues that it expects: the two that `StepBudget` uses, then the subject,
    // the pattern and the next offset.
    unsafe {
        string(state, 1);
        string(state, 2);
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
        ffi::lua_insert(state, 2);
        ffi::lua_pushinteger(state, 0);
        ffi::lua_pushcclosure(state, next_match, 5);
    }
    1
}

/// # Safety
/// Must only be called by Lua, as the closure created by `gmatch`.
unsafe extern "C-unwind" fn next_match(state: *mut ffi::lua_State) -> c_int {
    let (subject, pattern, next) = (ffi::lua_upvalueindex(3), ffi::lua_upvalueindex(4), ffi::lua_upvalueindex(5));
    // SAFETY: the upvalues have the layout that `gmatch` created.
    unsafe {
        let (subject, pattern) = (bytes_at(state, subject), bytes_at(state, pattern));
        let from = ffi::lua_tointeger(state, next) as usize;
        let mut found = Match::new();
        match Search::new(subject, pattern, false).next(from, &mut found, &mut StepBudget::of(state)) {
            Ok(true) => {
                // Step past an empty match so that it is not found again.
                let next_from = found.end + usize::from(found.end == found.start);
                ffi::lua_pushinteger(state, next_from as i64);
                ffi::lua_replace(state, next);
                push_results(state, subject, &found)
            }
            Ok(false) => 0,
            Err(error) => raise(state, error),
        }
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn gsub(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the arguments stay on the Lua stack while their bytes are in use. A pattern search frees its allocations
    // before it returns, so nothing leaks if a replacement function raises an error.
    unsafe {
        let (subject, pattern) = (string(state, 1), string(state, 2));
        let kind = ffi::lua_type(state, 3);
        let max_count = ffi::luaL_optinteger(state, 4, subject.len() as i64 + 1) as c_int;
        if !matches!(kind, ffi::LUA_TNUMBER | ffi::LUA_TSTRING | ffi::LUA_TFUNCTION | ffi::LUA_TTABLE) {
            return ffi::luaL_argerror(state, 3, c"string/function/table expected".as_ptr());
        }
        let search = Search::new(subject, pattern, true);
        let mut out = LuaBuffer::new(state);
        let mut found = Match::new();
        let (mut from, mut count) = (0, 0);
        while count < max_count {
            match search.next(from, &mut found, &mut StepBudget::of(state)) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return raise(state, error),
            }
            count += 1;
            out.push(&subject[from..found.start]);
            replace(&mut out, kind, subject, &found);
            from = found.end;
            if found.end == found.start {
                let Some(byte) = subject.get(from) else { break };
                out.push(&[*byte]);
                from += 1;
            }
            if search.anchored {
                break;
            }
        }
        out.push(&subject[from..]);
        out.finish();
        ffi::lua_pushinteger(state, i64::from(count));
    }
    2
}

/// Appends the replacement for a match. `kind` is the Lua type of the third argument of `gsub`.
///
/// # Safety
/// Must only be called from `gsub`. A Lua error may longjmp over the caller, so the caller must not hold values that
/// need dropping.
unsafe fn replace(out: &mut LuaBuffer, kind: c_int, subject: &[u8], found: &Match) {
    let state = out.state;
    // SAFETY: the call and the lookup each leave one value, which stays on the stack until it is appended.
    unsafe {
        match kind {
            ffi::LUA_TFUNCTION => {
                ffi::lua_pushvalue(state, 3);
                ffi::lua_call(state, push_results(state, subject, found), 1);
            }
            ffi::LUA_TTABLE => {
                push_captures(state, subject, nth_capture(found, 0).as_slice());
                ffi::lua_gettable_(state, 3);
            }
            _ => return expand_template(out, bytes_at(state, 3), subject, found),
        }
        match ffi::lua_type(state, -1) {
            ffi::LUA_TSTRING | ffi::LUA_TNUMBER => out.push(bytes_at(state, -1)),
            _ if ffi::lua_toboolean(state, -1) == 0 => out.push(&subject[found.start..found.end]),
            other => raise_formatted(state, format_args!("invalid replacement value (a {})", type_name(state, other))),
        }
        ffi::lua_pop(state, 1);
    }
}

/// Appends a replacement string, expanding `%0` to `%9` to the match and its captures.
///
/// # Safety
/// Same requirements as `replace`.
unsafe fn expand_template(out: &mut LuaBuffer, mut template: &[u8], subject: &[u8], found: &Match) {
    while let Some(mark) = memchr::memchr(b'%', template) {
        // A trailing `%` yields a NUL byte, because Lua's C implementation reads the string's terminator as the escaped
        // character.
        let code = template.get(mark + 1).copied().unwrap_or(0);
        // SAFETY: the caller meets the requirements of `replace`.
        unsafe {
            out.push(&template[..mark]);
            match code {
                b'0' => out.push(&subject[found.start..found.end]),
                b'1'..=b'9' => match nth_capture(found, usize::from(code - b'1')) {
                    Some(Capture::Closed(start, len)) => out.push(&subject[start..start + len]),
                    Some(Capture::Position(at)) => out.push(format_g((at + 1) as f64, 14, &mut [0; 32])),
                    Some(Capture::Open(_)) => _ = raise(out.state, UNFINISHED_CAPTURE),
                    None => _ = raise_error(out.state, b"invalid capture index"),
                },
                _ => out.push(&[code]),
            }
        }
        template = template.get(mark + 2..).unwrap_or_default();
    }
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { out.push(template) };
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn rep(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the buffer is reserved up front, and each copy reads an initialized prefix that ends before the
    // destination starts.
    unsafe {
        let input = string(state, 1);
        let times = usize::try_from(ffi::luaL_checkinteger(state, 2) as c_int).unwrap_or(0);
        let mut out = LuaBuffer::new(state);
        let Some(len) = input.len().checked_mul(times) else { return raise(state, NO_MEMORY) };
        out.reserve(len);
        if len > 0 {
            out.push(input);
        }
        while out.len < len {
            let more = (len - out.len).min(out.len).min(COPY_CHUNK_LEN / input.len().min(COPY_CHUNK_LEN) * input.len());
            let bytes = out.bytes();
            std::ptr::copy_nonoverlapping(bytes, bytes.add(out.len), more);
            out.len += more;
            out.steps.spend_or_raise(more / BYTES_PER_STEP);
        }
        out.finish();
    }
    1
}

const NO_MEMORY: MatchError = MatchError::Pattern("not enough memory");

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn lower(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { transform_chunks(state, |slice| slice.make_ascii_lowercase(), false) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn upper(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { transform_chunks(state, |slice| slice.make_ascii_uppercase(), false) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn reverse(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { transform_chunks(state, |slice| slice.reverse(), true) }
}

/// Pushes a copy of the first argument with `change` applied to each chunk. If `backwards` is true, the chunks are
/// copied in reverse order.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn transform_chunks(state: *mut ffi::lua_State, change: fn(&mut [u8]), backwards: bool) -> c_int {
    // SAFETY: the buffer has space for the whole string, and each chunk is written before it is transformed.
    unsafe {
        let input = string(state, 1);
        let mut out = LuaBuffer::new(state);
        out.reserve(input.len());
        let mut rest = input;
        while !rest.is_empty() {
            let len = rest.len().min(COPY_CHUNK_LEN);
            let (slice, others) = if backwards {
                let (others, slice) = rest.split_at(rest.len() - len);
                (slice, others)
            } else {
                rest.split_at(len)
            };
            let start = out.len;
            out.push(slice);
            change(std::slice::from_raw_parts_mut(out.bytes().add(start), len));
            rest = others;
        }
        out.finish();
    }
    1
}
