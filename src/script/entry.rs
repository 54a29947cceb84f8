//! `Entry`: calls a script from Rust and retrieves its result.
//!
//! Passes the keys and arguments, runs the function, and writes its return value or reads its error. All of this takes
//! a single call into Lua, because each call costs about as much as a short script.
//!
//! Invariants: the rules in `raw.rs` apply inside `enter`; outside it, a run calls nothing that can raise a Lua error.
//! The Lua stack has the same height after a run as before.
//!
//! Counterpart in C Redis: `luaCallFunction`.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Function, Lua, Table, ffi};
use redstart_store::call::Args;

use super::convert::{Name, Names, Writer};
use super::internals::plain_array_size;
use super::libs::format_g;
use super::raw::{bytes_at, fill_list, push_list};

/// Arguments of an EVAL or FCALL style command: command name, script, key count, then `keys` keys and the remaining
/// arguments.
#[derive(Clone, Copy)]
pub struct KeysAndArgs<'a> {
    pub args: Args<'a>,
    pub keys: usize,
}

const FIRST_KEY: usize = 3;

impl<'a> KeysAndArgs<'a> {
    #[inline]
    pub fn keys(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.args.from(FIRST_KEY).take(self.keys)
    }

    fn non_keys(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.args.from(FIRST_KEY + self.keys)
    }
}

/// How a script or library function receives its keys and arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ArgPassing {
    /// As the globals `KEYS` and `ARGV`.
    Globals,
    Parameters,
}

/// Describes the script call that the Lua C function `enter` is to make.
struct Job<'a> {
    function: c_int,
    args: KeysAndArgs<'a>,
    passing: ArgPassing,
}

/// The error that ended a script, with the details needed for the reply.
#[derive(Debug, Default)]
pub struct ScriptError {
    /// The raised value, if it was not a table.
    raw_message: Option<Vec<u8>>,
    err: Option<Vec<u8>>,
    source: Option<Vec<u8>>,
    line: Option<Vec<u8>>,
    /// True if the error came from a Redis command, which has already counted it in INFO errorstats.
    pub counted: bool,
    /// The script ran out of memory.
    pub(crate) out_of_memory: bool,
}

impl ScriptError {
    /// Builds the error reply for the script called `name`.
    pub fn message(self, name: &str) -> Vec<u8> {
        if let Some(text) = self.raw_message {
            return [format!("ERR Error running script {name}, ").as_bytes(), &text].concat();
        }
        let mut message = self.err.unwrap_or_else(|| b"ERR unknown error".to_vec());
        message.extend_from_slice(format!(" script: {name}").as_bytes());
        if let (Some(source), Some(line)) = (self.source, self.line) {
            message.extend_from_slice(b", on ");
            message.extend_from_slice(&source);
            message.push(b':');
            message.extend_from_slice(&line);
            message.push(b'.');
        }
        message
    }
}

/// Proof that a script's return value is on the Lua stack. Holds the height that the stack had before the run.
#[must_use]
pub struct Returned {
    base: c_int,
}

/// The Lua registry references needed to call a script in one Lua state.
pub struct Entry {
    state: *mut ffi::lua_State,
    enter: c_int,
    handler: c_int,
    names: Names,
}

impl Entry {
    /// Creates the entry point, which is valid for the lifetime of `lua`. `functions` holds the compiled functions by
    /// index, and `handler` converts each error to a table.
    pub fn new(lua: &Lua, globals: &Table, functions: &Table, handler: &Function) -> mlua::Result<Entry> {
        let mut entry = Entry { state: std::ptr::null_mut(), enter: 0, handler: 0, names: Names::default() };
        // SAFETY: outside a run, `state` is the main Lua thread, which lives as long as the Lua state. The closure uses
        // at most five stack slots and leaves none.
        unsafe {
            lua.exec_raw::<()>((handler, globals, functions), |state| {
                entry.state = state;
                entry.names = Names::intern(state);
                ffi::lua_pushstring(state, c"KEYS".as_ptr());
                ffi::lua_pushstring(state, c"ARGV".as_ptr());
                ffi::lua_pushcclosure(state, enter, 4);
                entry.enter = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                entry.handler = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            })?;
        }
        Ok(entry)
    }

    /// Runs the function with index `function`. Its return value stays on the stack for `write`.
    pub fn run(&self, (function, passing): (i64, ArgPassing), args: KeysAndArgs<'_>) -> Result<Returned, ScriptError> {
        let mut job = Job { function: function as c_int, args, passing };
        let state = self.state;
        // SAFETY: this is only called from outside Lua, where the main thread has 20 free stack slots. `job` outlives
        // the call. The result or error is on top of the stack afterwards.
        unsafe {
            let base = ffi::lua_gettop(state);
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, self.handler);
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, self.enter);
            ffi::lua_pushlightuserdata(state, (&raw mut job).cast());
            let status = ffi::lua_pcall(state, 1, 1, base + 1);
            if status == 0 {
                return Ok(Returned { base });
            }
            let raised = read_error(state, &self.names);
            ffi::lua_settop(state, base);
            Err(ScriptError { out_of_memory: status == ffi::LUA_ERRMEM, ..raised })
        }
    }

    /// Writes a script's return value as the reply, and pops it from the Lua stack.
    pub fn write(&self, returned: Returned, writer: &mut Writer<'_>) {
        // SAFETY: the script's return value is still on the Lua stack, where `run` left it.
        unsafe {
            writer.write(self.state, &self.names);
            ffi::lua_settop(self.state, returned.base);
        }
    }
}

/// Drops `KEYS` and `ARGV` between script runs, so that the next run creates new tables.
pub fn drop_arg_tables(globals: &Table) {
    for name in ["KEYS", "ARGV"] {
        // If clearing the global fails, its table just stays alive until the next script run.
        let _ = globals.raw_set(name, mlua::Nil);
    }
}

/// # Safety
/// Must only be called through `Entry::run`, as a closure with four upvalues: the globals, the function table, and the
/// strings `KEYS` and `ARGV`.
unsafe extern "C-unwind" fn enter(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: a Lua C function has 20 free stack slots, and at most five are used. Slices need no dropping.
    unsafe {
        let job = &*ffi::lua_touserdata(state, 1).cast::<Job<'_>>();
        let args = job.args;
        let parameters = match job.passing {
            ArgPassing::Globals => {
                set_list(state, ffi::lua_upvalueindex(3), args.keys());
                set_list(state, ffi::lua_upvalueindex(4), args.non_keys());
                ffi::lua_rawgeti_(state, ffi::lua_upvalueindex(2), job.function);
                0
            }
            ArgPassing::Parameters => {
                ffi::lua_rawgeti_(state, ffi::lua_upvalueindex(2), job.function);
                push_list(state, args.keys());
                push_list(state, args.non_keys());
                2
            }
        };
        ffi::lua_call(state, parameters, 1);
        1
    }
}

/// Sets the global whose name is at stack index `name` to a list of strings.
///
/// No script can keep a reference to the previous run's table, so the table is overwritten in place if it has the same
/// layout as a new one. Allocating and later collecting a table costs more than all other overhead of a short script.
///
/// # Safety
/// Must only be called by `enter`.
unsafe fn set_list<'a>(state: *mut ffi::lua_State, name: c_int, strings: impl ExactSizeIterator<Item = &'a [u8]>) {
    // SAFETY: at most three values are pushed onto the Lua stack above the `Job` pointer, and none remain.
    unsafe {
        ffi::lua_pushvalue(state, name);
        ffi::lua_rawget_(state, ffi::lua_upvalueindex(1));
        if usize::try_from(plain_array_size(state)) == Ok(strings.len()) {
            fill_list(state, strings);
            ffi::lua_settop(state, -2);
            return;
        }
        ffi::lua_settop(state, -2);
        ffi::lua_pushvalue(state, name);
        push_list(state, strings);
        ffi::lua_rawset(state, ffi::lua_upvalueindex(1));
    }
}

/// Reads the error on top of the stack.
///
/// # Safety
/// The stack must hold the error and have two free slots, and `names` must belong to `state`.
unsafe fn read_error(state: *mut ffi::lua_State, names: &Names) -> ScriptError {
    // SAFETY: the caller guarantees that the error is on top of the Lua stack, with two free slots. Numbers are
    // formatted in Rust, because Lua's conversion allocates and could raise an error.
    unsafe {
        let text = || match ffi::lua_type(state, -1) {
            ffi::LUA_TSTRING => Some(bytes_at(state, -1).to_vec()),
            ffi::LUA_TNUMBER => Some(format_g(ffi::lua_tonumber(state, -1), 14, &mut [0; 32]).to_vec()),
            _ => None,
        };
        if ffi::lua_type(state, -1) != ffi::LUA_TTABLE {
            return ScriptError { raw_message: Some(text().unwrap_or_default()), ..ScriptError::default() };
        }
        let field = |name| {
            names.push_field(state, name);
            let found = text();
            ffi::lua_settop(state, -2);
            found
        };
        let (err, source, line) = (field(Name::Err), field(Name::Source), field(Name::Line));
        ScriptError { err, source, line, counted: names.is_counted(state), ..ScriptError::default() }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::resp::{Argv, ReplyBuf};

    use super::super::cache::{Cache, Retention, digest};
    use super::super::{Host, ScriptEngine, Verdict};
    use super::*;

    /// A stub host for scripts that do not need one.
    struct NullHost;

    impl Host for NullHost {
        fn call(&mut self, _: Args<'_>, reply: &mut ReplyBuf) -> Verdict {
            reply.int(0);
            Verdict::Continue
        }

        fn on_tick(&mut self) -> Verdict {
            Verdict::Continue
        }

        fn log(&mut self, _: u8, _: Args<'_>) {}

        fn set_propagation(&mut self, _: bool, _: bool) {}

        fn acl_allows(&mut self, _: Args<'_>) -> Option<bool> {
            None
        }

        fn record_error(&mut self, _: &[u8]) {}
    }

    /// Runs scripts one after another in the same engine.
    struct Runner(ScriptEngine, Cache);

    impl Runner {
        fn new() -> Runner {
            Runner::with(false)
        }

        fn with(deprecated: bool) -> Runner {
            Runner(ScriptEngine::new("7.0.15", 1, deprecated).unwrap(), Cache::default())
        }

        fn run(&mut self, text: &str, keys: &[&str], others: &[&str]) -> String {
            let name = digest(text.as_bytes());
            if self.1.get(&name).is_none() {
                self.1.add(&self.0, name, text.as_bytes(), Retention::Permanent).unwrap();
            }
            let words = ["eval", "text", "number"].iter().chain(keys).chain(others).map(|word| word.as_bytes());
            let argv = Argv::from_args(&words.collect::<Vec<_>>());
            let given = KeysAndArgs { args: Args::of(&argv), keys: keys.len() };
            let mut reply = ReplyBuf::default();
            match self.0.eval(self.1.get(&name).unwrap().number, given, &mut NullHost, &mut reply) {
                Ok(()) => String::from_utf8(reply.bytes().to_vec()).unwrap().replace("\r\n", " "),
                Err(raised) => String::from_utf8(raised.message("x")).unwrap(),
            }
        }
    }

    #[test]
    fn keys_and_argv_do_not_leak_between_runs() {
        let mut runs = Runner::new();
        let shown = "local t = {} for _, list in ipairs({KEYS, ARGV}) do t[#t + 1] = #list \
                     for k, v in pairs(list) do t[#t + 1] = k .. '=' .. v end end return table.concat(t, ' ')";
        let spoilers = [
            "KEYS[1] = nil return 1",
            "KEYS[#KEYS + 1] = 'more' return 1",
            "KEYS.a = 'b' ARGV[0] = 'c' return 1",
            "KEYS[1] = nil KEYS.a = 'b' return 1",
            "setmetatable(ARGV, {__index = function() return 'x' end}) return 1",
            "for i = 1, 20 do ARGV[i] = nil end return 1",
        ];
        for spoiler in ["return 1"].iter().chain(&spoilers) {
            for (keys, others) in
                [(&["a", "b"][..], &["c"][..]), (&["d", "e"], &["f"]), (&[], &[]), (&["g"], &["h", "i"])]
            {
                runs.run(spoiler, keys, others);
                let all = |list: &[&str]| {
                    let pairs = list.iter().enumerate().map(|(i, text)| format!(" {}={text}", i + 1));
                    format!("{}{}", list.len(), pairs.collect::<String>())
                };
                let expected = format!("{} {}", all(keys), all(others));
                assert_eq!(runs.run(shown, keys, others), format!("${} {expected} ", expected.len()), "{spoiler}");
                assert_eq!(runs.run("return ARGV[9]", keys, others), "$-1 ", "{spoiler}");
            }
        }
    }

    #[test]
    fn oversized_allocation_fails_with_a_script_error() {
        let mut runs = Runner::new();
        let much = "string.rep(string.rep('x', 1048576), 4097)";
        assert_eq!(runs.run(&format!("return #{much}"), &[], &[]), "ERR Error running script x, not enough memory");
        let caught = format!("local ok, e = pcall(function() return {much} end) return e");
        assert_eq!(runs.run(&caught, &[], &[]), "$17 not enough memory ");
    }

    #[test]
    fn script_finalizers_never_run() {
        let mut runs = Runner::with(true);
        let leave = "for i = 1, 100 do
                       local meta = getmetatable(newproxy(true))
                       meta.__gc = error
                       rawset(meta, '__gc', error)
                     end
                     return pcall(setmetatable, getmetatable(newproxy(true)), nil)";
        assert_eq!(runs.run(leave, &[], &[]), "$-1 ");
        runs.0.sandbox().lua.gc_collect().unwrap();
        let proxy = "local one = newproxy(true)
                     getmetatable(one).__len = function() return 7 end
                     return {#one, #newproxy(one), type(newproxy()), #{pcall(newproxy, 1)}}";
        assert_eq!(runs.run(proxy, &[], &[]), "*4 :7 :7 $8 userdata :2 ");
        let message = "ERR bad argument #1 to 'newproxy' (boolean or proxy expected) script: x, on @user_script:1.";
        assert!(runs.run("newproxy(1)", &[], &[]).ends_with(&message[4..]));
    }

    #[test]
    fn script_errors_include_message_and_location() {
        let mut runs = Runner::new();
        let cases = [
            ("\nerror('a')", "ERR user_script:2: a script: x, on @user_script:2."),
            ("error({err = 'MY own'})", "MY own script: x, on @user_script:1."),
            ("error({err = 0.5})", "0.5 script: x, on @user_script:1."),
            ("error({})", "ERR unknown error script: x, on @user_script:1."),
            ("error()", "ERR nil script: x, on @user_script:1."),
        ];
        for (script, message) in cases {
            assert_eq!(runs.run(script, &[], &[]), message, "{script}");
        }
        let deep = "local f f = function() redis.status_reply('x') return ('a'):gsub('a', f) end return {pcall(f)}";
        assert_eq!(runs.run(deep, &[], &[]), "*2 $-1 $16 C stack overflow ");
        assert_eq!(runs.run("return KEYS[1]", &["still here"], &[]), "$10 still here ");
        let message = runs.run("error(redis)", &[], &[]);
        assert_eq!(message, "ERR unknown error script: x, on @user_script:1.");
        assert_eq!(runs.run("return redis.source", &[], &[]), "$-1 ");
    }

    #[test]
    fn gc_frees_memory_of_a_large_run_during_short_runs() {
        let mut runs = Runner::new();
        let text = "x".repeat(10_000_000);
        runs.run("return #ARGV[1]", &[], &[&text]);
        let fill = "for i = 1, 200000 do ARGV[i] = i end for i = 1, 200000 do ARGV[i] = nil end return 1";
        for large in ["return #ARGV[1]", fill] {
            runs.run(large, &[], &[&text]);
            (0..1_000).for_each(|_| _ = runs.run("return 1", &[], &[]));
            assert!(runs.0.memory() < 2 * 100 * 1024, "{large}: {} bytes", runs.0.memory());
        }
    }

    /// For some amounts of garbage, a GC cycle ends within a script instead of in the engine's step after it.
    #[test]
    fn gc_pauses_between_cycles_whatever_a_short_script_allocates() {
        for tables in 10..40 {
            let mut runs = Runner::new();
            // Each GC cycle empties this table.
            let weak: Table = runs.0.sandbox().lua.load("setmetatable({}, {__mode = 'v'})").eval().unwrap();
            let script = format!("for i = 1, {tables} do local t = {{}} table.insert(t, i) end");
            let mut peak = usize::MAX;
            for _ in 0..200 {
                runs.run(&script, &[], &[]);
                peak = peak.max(runs.0.memory());
                if weak.raw_len() == 0 {
                    assert!(peak > 80 * 1024, "with {tables} tables, a cycle ran at {peak} bytes");
                    peak = 0;
                    weak.raw_set(1, runs.0.sandbox().lua.create_table().unwrap()).unwrap();
                }
            }
        }
    }

    #[test]
    fn gc_cycles_are_rare_when_scripts_allocate_much() {
        // The constants of a cached script make the live heap large.
        for live_strings in [0, 5_000] {
            let mut runs = Runner::new();
            let constants: Vec<String> = (0..live_strings).map(|n| format!("'constant {n}'")).collect();
            runs.run(&format!("return #{{{}}}", constants.join(",")), &[], &[]);
            let lua = runs.0.sandbox().lua.clone();
            lua.gc_collect().unwrap();
            let live = runs.0.memory();
            // Each GC cycle empties this table.
            let weak: Table = lua.load("setmetatable({}, {__mode = 'v'})").eval().unwrap();
            let mut cycles = 0;
            for _ in 0..500 {
                // About 10 KB of garbage.
                runs.run("for i = 1, 125 do local t = {i} end", &[], &[]);
                assert!(runs.0.memory() < 3 * live + 256 * 1024, "{} bytes", runs.0.memory());
                if weak.raw_len() == 0 {
                    cycles += 1;
                    weak.raw_set(1, lua.create_table().unwrap()).unwrap();
                }
            }
            assert!((3..30).contains(&cycles), "{cycles} cycles with {live} live bytes");
        }
    }

    /// The strings differ only in bytes that the fingerprint of `strings.h`, or Lua's hash, leaves out.
    #[test]
    fn similar_strings_stay_distinct_and_equal_strings_identical() {
        let script = "local kept, wrong = {}, 0
            for round = 1, 3 do
              for _, len in ipairs{7, 8, 9, 31, 32, 100} do
                for at = 1, len do
                  local text = ('a'):rep(at - 1) .. 'b' .. ('a'):rep(len - at)
                  local is_kept = round > 1 and at % 2 == 0
                  if #text ~= len or text:find('b') ~= at or (kept[text] == at) ~= is_kept then wrong = wrong + 1 end
                  if at % 2 == 0 then kept[text] = at end
                  collectgarbage('step')
                end
              end
            end
            return wrong";
        assert_eq!(Runner::new().run(script, &[], &[]), ":0 ");
    }

    #[test]
    fn repeated_tables_are_refused_but_large_ones_are_not() {
        let mut runs = Runner::new();
        let doubled = "local t = {} for i = 1, 100 do t[i] = 1 end for i = 1, 30 do t = {t, t} end return";
        let refusal = "-ERR The script's reply repeats the same tables or strings too often ";
        assert_eq!(runs.run(&format!("{doubled} t"), &[], &[]), refusal);
        let json = runs.run(&format!("{doubled} cjson.encode(t)"), &[], &[]);
        assert!(json.contains("Cannot serialise, the same tables are repeated too often"), "{json}");
        let wide = "local t = 1 for i = 1, 10 do t = {t, t, t, t, t, t, t, t} end return cmsgpack.pack(t)";
        let packed = runs.run(wide, &[], &[]);
        assert!(packed.contains("MessagePack input repeats the same tables too often"), "{packed}");
        assert_eq!(runs.run("local t = {1} return {t, t}", &[], &[]), "*2 *1 :1 *1 :1 ");
        let large = "local t = {} for i = 1, 4100000 do t[i] = 1 end return #cmsgpack.pack(t)";
        assert_eq!(Runner::new().run(large, &[], &[]), ":4100005 ");
    }

    #[test]
    #[ignore = "slow"]
    fn a_reply_that_repeats_a_long_string_is_refused() {
        let script = "local text, t = ('x'):rep(1e6), {} for i = 1, 1e5 do t[i] = text end return t";
        assert!(Runner::new().run(script, &[], &[]).starts_with("-ERR The script's reply repeats"));
    }

    #[test]
    fn gc_keeps_the_heap_small_during_short_runs() {
        let mut runs = Runner::new();
        let most = (0..5_000).map(|i| {
            runs.run("return {KEYS[1], {ARGV[1]}}", &["key"], &[&i.to_string()]);
            runs.0.memory()
        });
        let most = most.max().unwrap_or_default();
        assert!(most < 100 * 1024, "{most} bytes");
    }
}
