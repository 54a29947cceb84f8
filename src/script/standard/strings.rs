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

/// The work of calling Lua's API for one match, in the steps of `StepBudget`.
const STEPS_PER_MATCH: usize = 8;

/// The first two arguments of the functions that search.
#[derive(Clone, Copy)]
struct Query<'a> {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    subject: &'a [u8],
    pattern: &'a [u8],
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl<'a> Query<'a> {
    /// Reads the subject and the pattern from two stack indices of a function that has the upvalues of `StepBudget`.
    #[inline(always)]
    unsafe fn read(state: *mut ffi::lua_State, subject: c_int, pattern: c_int) -> Query<'a> {
        // SAFETY: arguments and upvalues stay alive during the call.
        unsafe {
            let (subject, pattern) = (string(state, subject), string(state, pattern));
            let steps = StepBudget::of(state);
            // Every search scans the pattern for its end.
            steps.spend_or_raise(pattern.len());
            Query { state, steps, subject, pattern }
        }
    }

    /// Returns the offset in the subject that the optional third argument, `init`, selects.
    #[inline(always)]
    unsafe fn start_offset(&self) -> usize {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        let init = unsafe { ffi::luaL_optinteger(self.state, 3, 1) };
        let (distance, len) = (init.unsigned_abs() as usize, self.subject.len());
        if init < 0 { len.saturating_sub(distance) } else { distance.saturating_sub(1).min(len) }
    }

    /// Returns true if the pattern has no special byte before its first NUL. `find` then searches for it as plain text.
    fn is_plain_text(&self) -> bool {
        let ends_scan =
            |byte: &&u8| matches!(byte, 0 | b'$' | b'%' | b'(' | b'*' | b'+' | b'-' | b'.' | b'?' | b'[' | b'^');
        self.pattern.iter().find(ends_scan).is_none_or(|byte| *byte == 0)
    }

    #[inline(always)]
    fn search(&self, may_be_anchored: bool) -> Search<'a> {
        Search::new(self.subject, self.pattern, may_be_anchored)
    }

    /// Like `Search::next`, but raises its error.
    #[inline(always)]
    unsafe fn next(mut self, search: &Search<'_>, from: usize, found: &mut Match) -> bool {
        // SAFETY: the search has returned, so its backtracking stack is already dropped.
        search.next(from, found, &mut self.steps).unwrap_or_else(|error| unsafe { raise(self.state, error) != 0 })
    }

    /// Pushes the positions of the first and last byte of a match, which count from 1. Returns the number of values.
    unsafe fn push_positions(&self, start: usize, end: usize) -> c_int {
        // SAFETY: Lua gives a C function more than two free slots.
        unsafe {
            ffi::lua_pushinteger(self.state, start as i64 + 1);
            ffi::lua_pushinteger(self.state, end as i64);
        }
        2
    }

    /// Pushes the result of a search without a match. Returns the number of values.
    unsafe fn push_no_match(&self) -> c_int {
        // SAFETY: Lua gives a C function a free slot.
        unsafe { ffi::lua_pushnil(self.state) };
        1
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn find(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping, and `from` is within the subject.
    unsafe {
        let query = Query::read(state, 1, 2);
        let from = query.start_offset();
        if ffi::lua_toboolean(state, 4) != 0 || query.is_plain_text() {
            return match find_plain(&query.subject[from..], query.pattern, query.steps) {
                Ok(Some(ahead)) => query.push_positions(from + ahead, from + ahead + query.pattern.len()),
                Ok(None) => query.push_no_match(),
                Err(error) => raise(state, error),
            };
        }
        let mut found = Match::new();
        if !query.next(&query.search(true), from, &mut found) {
            return query.push_no_match();
        }
        query.push_positions(found.start, found.end) + push_captures(state, query.subject, found.captures())
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn match_(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping.
    unsafe {
        let query = Query::read(state, 1, 2);
        let mut found = Match::new();
        if query.next(&query.search(true), query.start_offset(), &mut found) {
            push_results(state, query.subject, &found)
        } else {
            query.push_no_match()
        }
    }
}

/// The upvalues of the iterator that `gmatch` returns. The first two are those of `StepBudget`.
const ITERATOR_SUBJECT: c_int = ffi::lua_upvalueindex(3);
const ITERATOR_PATTERN: c_int = ffi::lua_upvalueindex(4);
const ITERATOR_OFFSET: c_int = ffi::lua_upvalueindex(5);

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn gmatch(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the closure consumes the five values that are pushed here.
    unsafe {
        Query::read(state, 1, 2);
        for index in [ffi::lua_upvalueindex(1), ffi::lua_upvalueindex(2), 1, 2] {
            ffi::lua_pushvalue(state, index);
        }
        ffi::lua_pushinteger(state, 0);
        ffi::lua_pushcclosure(state, next_match, 5);
    }
    1
}

/// # Safety
/// Must only be called by Lua, as the closure that `gmatch` creates.
unsafe extern "C-unwind" fn next_match(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping, and `gmatch` has set the upvalues.
    unsafe {
        let query = Query::read(state, ITERATOR_SUBJECT, ITERATOR_PATTERN);
        let from = ffi::lua_tointeger_(state, ITERATOR_OFFSET) as usize;
        let mut found = Match::new();
        if !query.next(&query.search(false), from, &mut found) {
            return 0;
        }
        ffi::lua_pushinteger(state, found.resume_offset() as i64);
        ffi::lua_replace(state, ITERATOR_OFFSET);
        push_results(state, query.subject, &found)
    }
}

/// The longest subject for which building a `memmem` searcher takes longer than it saves.
const SHORT_SUBJECT_LEN: usize = 200;

/// Returns the offset of the first occurrence of `needle`. A long subject is searched in chunks so that the search can
/// be aborted.
fn find_plain(subject: &[u8], needle: &[u8], steps: StepBudget) -> Result<Option<usize>, MatchError> {
    if subject.len() <= COPY_CHUNK_LEN {
        let found = match needle {
            [only] => memchr::memchr(*only, subject),
            [first, second, ..] if subject.len() <= SHORT_SUBJECT_LEN => {
                // The second byte rules out most places without a call of `memcmp`.
                let is_match = |at: &usize| subject.get(at + 1) == Some(second) && subject[*at..].starts_with(needle);
                memchr::memchr_iter(*first, subject).find(is_match)
            }
            _ => memmem::find(subject, needle),
        };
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

/// The third argument of `gsub`.
#[derive(Clone, Copy)]
enum Replacement<'a> {
    Template(&'a [u8]),
    Function,
    Table,
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn gsub(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping, and the arguments stay on the stack below the buffer.
    unsafe {
        let query = Query::read(state, 1, 2);
        let limit = ffi::luaL_optinteger(state, 4, c_int::MAX.into()) as c_int;
        let replacement = match ffi::lua_type(state, 3) {
            ffi::LUA_TSTRING | ffi::LUA_TNUMBER => Replacement::Template(bytes_at(state, 3)),
            ffi::LUA_TFUNCTION => Replacement::Function,
            ffi::LUA_TTABLE => Replacement::Table,
            _ => return ffi::luaL_argerror(state, 3, c"string/function/table expected".as_ptr()),
        };
        // A template is scanned for every match, even if it expands to nothing.
        let cost = STEPS_PER_MATCH + if let Replacement::Template(template) = replacement { template.len() } else { 0 };
        let search = query.search(true);
        let limit = if search.anchored { limit.min(1) } else { limit };

        let mut out = LuaBuffer::new(state);
        let mut found = Match::new();
        let (mut count, mut from, mut copied_to) = (0, 0, 0);
        while count < limit && query.next(&search, from, &mut found) {
            query.steps.spend_or_raise(cost);
            out.push(&query.subject[copied_to..found.start]);
            replace(&mut out, replacement, query.subject, &found);
            (from, copied_to) = (found.resume_offset(), found.end);
            count += 1;
        }
        if count == 0 {
            ffi::lua_pushvalue(state, 1);
        } else {
            out.push(&query.subject[copied_to..]);
            out.push_copy();
        }
        ffi::lua_pushinteger(state, count.into());
    }
    2
}

/// Appends the replacement for a match.
///
/// # Safety
/// Must only be called from `gsub`. A Lua error may longjmp over the caller, so the caller must not hold values that
/// need dropping.
unsafe fn replace(out: &mut LuaBuffer, replacement: Replacement<'_>, subject: &[u8], found: &Match) {
    let state = out.state;
    // SAFETY: the call and the lookup each leave one value, which stays on the stack until it is appended.
    unsafe {
        match replacement {
            Replacement::Function => {
                ffi::lua_pushvalue(state, 3);
                ffi::lua_call(state, push_results(state, subject, found), 1);
            }
            Replacement::Table => {
                push_captures(state, subject, nth_capture(found, 0).as_slice());
                ffi::lua_gettable_(state, 3);
            }
            Replacement::Template(template) => return expand_template(out, template, subject, found),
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
