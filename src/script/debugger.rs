//! The Lua debugger (SCRIPT DEBUG).
//!
//! Stops at breakpoints and steps, executes debugger commands read from a `Console`, and reports the commands that the
//! script calls.
//!
//! Invariants: the `Debugger` is stored in the Lua state only for the duration of a session, and is never borrowed
//! while Lua code runs.
//!
//! Counterpart in C Redis: `ldbRepl`, `luaLdbLineHook`.

mod show;

use std::any::Any;

use mlua::debug::Debug;
use mlua::{Function, Lua, Value, VmState};
use redstart_base::num;
use redstart_store::call::Args;

use super::engine::handler_message;
use super::{frames, refusal};

/// Connection to the debugging client.
pub trait Console: Any {
    /// Sends a RESP-encoded reply to the client.
    fn send(&mut self, reply: &[u8]);

    /// Waits for the next debugger command. Returns `None` if the client has disconnected.
    fn read_command(&mut self) -> Option<Vec<Vec<u8>>>;

    /// Returns true if the script has exceeded the time limit since the last debugger command.
    fn timed_out(&self) -> bool;
}

/// Lua functions that the debugger uses to evaluate code and run commands.
pub(crate) struct EvalFunctions {
    /// Calls a Lua function and returns `true` and its result, or `false` and an error table. See `Sandbox::run`.
    pub run: Function,
    pub pcall: Function,
}

pub struct Debugger {
    console: Box<dyn Console>,
    eval_functions: Option<EvalFunctions>,
    source: Vec<Vec<u8>>,
    breakpoints: Vec<usize>,
    /// Current line number, starting at 1.
    line: usize,
    /// Single-step mode: stop at the next line, and report the commands called until then.
    stepping: bool,
    /// `redis.breakpoint()` was called.
    break_requested: bool,
    /// The debugging client has disconnected.
    disconnected: bool,
    /// Output buffered for the next reply.
    lines: Vec<Vec<u8>>,
    /// Length at which printed values are truncated. 0 means unlimited.
    max_len: usize,
    hinted: bool,
}

/// Chunk name that Lua records for a user script.
const SCRIPT: &std::ffi::CStr = c"@user_script";
const MAX_BREAKPOINTS: usize = 64;
const DEFAULT_MAX_LEN: usize = 256;
const MIN_MAX_LEN: usize = 60;
/// Default number of lines that `list` shows before and after the selected line.
const CONTEXT_LINES: usize = 5;

const HELP: &[&str] = &[
    "Lua debugger commands (each can be abbreviated to its first letter):",
    "help                 Show this help.",
    "step, next           Run the current line and stop at the next one.",
    "continue             Run to the next breakpoint.",
    "list [line [ctx]]    Show ctx lines (default: 5) before and after a line (default: the current line).",
    "whole                Show the entire source.",
    "print [name]         Show all local variables, or the named one. Also accepts KEYS and ARGV.",
    "break                Show the breakpoints.",
    "break line ...       Set a breakpoint. -line removes it, and 0 removes all breakpoints.",
    "trace                Show a backtrace.",
    "eval code            Run Lua code. The code cannot access local variables.",
    "redis command ...    Run a Redis command as if the script had called it.",
    "maxlen [length]      Truncate printed values to this length. 0 means unlimited.",
    "abort                Abort the script with an error. In SYNC mode, its writes are kept.",
    "",
    "In a script: redis.debug(value, ...) shows values, redis.breakpoint() stops at the next line.",
];

/// What to do after a debugger command.
enum ControlFlow {
    Prompt,
    Resume,
}

impl Debugger {
    /// Creates a session that stops at the first line of the script.
    pub fn new(console: Box<dyn Console>, script: &[u8]) -> Debugger {
        let end = script.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1);
        Debugger {
            console,
            eval_functions: None,
            source: script[..end].split(|&byte| byte == b'\n').map(<[u8]>::to_vec).collect(),
            breakpoints: Vec::new(),
            line: 0,
            stepping: true,
            break_requested: false,
            disconnected: false,
            lines: Vec::new(),
            max_len: DEFAULT_MAX_LEN,
            hinted: false,
        }
    }

    pub(super) fn set_eval_functions(&mut self, functions: EvalFunctions) {
        self.eval_functions = Some(functions);
    }

    /// Ends the session after the script has finished, and returns the console.
    pub fn end(mut self) -> Box<dyn Console> {
        self.log("<endsession>");
        self.flush();
        self.console
    }

    fn log(&mut self, line: impl Into<Vec<u8>>) {
        self.lines.push(line.into());
    }

    /// Logs at most `max_len` bytes of `line`.
    fn log_truncated(&mut self, line: Vec<u8>) {
        if self.max_len == 0 || line.len() <= self.max_len {
            return self.log(line);
        }
        self.log([&line[..self.max_len], b" ..."].concat());
        if !std::mem::replace(&mut self.hinted, true) {
            self.log("<hint> The above reply was trimmed. Use 'maxlen 0' to disable trimming.");
        }
    }

    /// Sends the buffered lines as an array of status replies.
    fn flush(&mut self) {
        let mut reply = format!("*{}\r\n", self.lines.len()).into_bytes();
        for mut line in self.lines.drain(..) {
            line.iter_mut().filter(|byte| b"\r\n".contains(byte)).for_each(|byte| *byte = b' ');
            reply.push(b'+');
            reply.extend_from_slice(&line);
            reply.extend_from_slice(b"\r\n");
        }
        self.console.send(&reply);
    }

    /// Returns true if the client has disconnected and the script has exceeded the time limit.
    fn is_abandoned(&self) -> bool {
        self.disconnected && self.console.timed_out()
    }

    /// Records that the script has reached `line`. Returns true if it must stop there.
    fn enter_line(&mut self, line: usize) -> bool {
        self.line = line;
        let breakpoint = self.break_requested || self.breakpoints.contains(&line);
        let reason = match () {
            () if self.disconnected => return false,
            () if self.break_requested => "redis.breakpoint() called",
            () if breakpoint => "break point",
            () if self.stepping => "step over",
            () if self.console.timed_out() => "timeout reached, infinite loop?",
            () => return false,
        };
        (self.stepping, self.break_requested) = (false, false);
        self.log(format!("* Stopped at {line}, stop reason = {reason}"));
        self.log_source_line(line);
        true
    }

    fn log_source_line(&mut self, number: usize) {
        let Some(text) = number.checked_sub(1).and_then(|at| self.source.get(at)) else { return };
        let mark = match (number == self.line, self.breakpoints.contains(&number)) {
            (true, true) => "->#",
            (true, false) => "-> ",
            (false, true) => "  #",
            (false, false) => "   ",
        };
        let line = [format!("{mark}{number:<3} ").as_bytes(), text].concat();
        self.log(line);
    }

    fn log_source_around(&mut self, number: usize, around: usize) {
        let last = number.saturating_add(around).min(self.source.len());
        (number.saturating_sub(around).max(1)..=last).for_each(|line| self.log_source_line(line));
    }

    fn list(&mut self, words: &[Vec<u8>]) {
        let number = |at: usize| words.get(at).map(|word| num::parse_i64(word).unwrap_or(0));
        let line = number(1).and_then(|line| usize::try_from(line).ok()).filter(|line| *line > 0);
        if let Ok(around) = usize::try_from(number(2).unwrap_or(CONTEXT_LINES as i64)) {
            self.log_source_around(line.unwrap_or(self.line), around);
        }
    }

    fn breakpoints(&mut self, words: &[Vec<u8>]) {
        if words.is_empty() {
            let set = std::mem::take(&mut self.breakpoints);
            match set.len() {
                0 => self.log("No breakpoints set. Use 'b <line>' to add one."),
                count => self.log(format!("{count} breakpoints set:")),
            }
            self.breakpoints = set.clone();
            return set.into_iter().for_each(|line| self.log_source_line(line));
        }
        for word in words {
            match num::parse_i64(word) {
                None => self.log([b"Invalid argument:'", word.as_slice(), b"'"].concat()),
                Some(0) => {
                    self.breakpoints.clear();
                    self.log("All breakpoints removed.");
                }
                Some(line) => self.set_breakpoint(line.unsigned_abs() as usize, line > 0),
            }
        }
    }

    fn set_breakpoint(&mut self, line: usize, set: bool) {
        let known = self.breakpoints.iter().position(|other| *other == line);
        match (set, known) {
            (true, None) if self.breakpoints.len() == MAX_BREAKPOINTS => self.log("Too many breakpoints set."),
            (true, _) if line > self.source.len() => self.log("Wrong line number."),
            (true, _) => {
                if known.is_none() {
                    self.breakpoints.push(line);
                }
                self.log_source_around(line, 1);
            }
            (false, Some(at)) => {
                self.breakpoints.remove(at);
                self.log("Breakpoint removed.");
            }
            (false, None) => self.log("No breakpoint in the specified line."),
        }
    }

    fn set_max_len(&mut self, word: Option<&Vec<u8>>) {
        if let Some(word) = word {
            let max_len = num::parse_i64(word).and_then(|length| usize::try_from(length).ok()).unwrap_or(0);
            self.max_len = if max_len == 0 { 0 } else { max_len.max(MIN_MAX_LEN) };
            self.hinted = true;
        }
        match self.max_len {
            0 => self.log("<value> replies are unlimited."),
            max_len => self.log(format!("<value> replies are truncated at {max_len} bytes.")),
        }
    }
}

fn with_debugger<R>(lua: &Lua, f: impl FnOnce(&mut Debugger) -> R) -> Option<R> {
    lua.try_app_data_mut::<Debugger>().ok().flatten().map(|mut debugger| f(&mut debugger))
}

/// Implements `redis.breakpoint()`. Returns true if a debugging session is active.
pub(crate) fn breakpoint(lua: &Lua) -> bool {
    with_debugger(lua, |debugger| debugger.break_requested = true).is_some()
}

/// Implements `redis.debug()`.
pub(crate) fn log_values(lua: &Lua, values: impl Iterator<Item = Value>) {
    let Some(line) = with_debugger(lua, |debugger| debugger.line) else { return };
    let mut text = format!("<debug> line {line}: ").into_bytes();
    for (i, value) in values.enumerate() {
        if i > 0 {
            text.extend_from_slice(b", ");
        }
        show::value(lua, &mut text, &value);
    }
    with_debugger(lua, |debugger| debugger.log(text));
}

/// Logs a command called by the script, and its reply, if the debugger is single-stepping.
pub(crate) fn log_command(lua: &Lua, args: Args<'_>, reply: &[u8]) {
    with_debugger(lua, |debugger| {
        if !debugger.stepping {
            return;
        }
        let words: Vec<&[u8]> = args.iter().collect();
        debugger.log([b"<redis> ", words.join(b" ".as_slice()).as_slice()].concat());
        let error = reply.strip_prefix(b"-").map(|line| line.trim_suffix(b"\r\n"));
        if let Some(error) = error {
            match error
                .strip_prefix(b"ERR ")
                .filter(|text| refusal::ALL.iter().any(|known| known.as_bytes()[4..] == **text))
            {
                Some(refused) => return debugger.log([b"<error> ", refused].concat()),
                None => debugger.log([b"<error> -", error].concat()),
            }
        }
        let mut text = b"<reply> ".to_vec();
        show::reply(&mut text, reply);
        debugger.log_truncated(text);
    });
}

/// Line hook, called before Lua executes a line of any chunk. Runs the debugger prompt if the script must stop there.
pub(crate) fn on_line(lua: &Lua, frame: &Debug) -> mlua::Result<VmState> {
    let in_script = frame.source().source.is_some_and(|source| source.as_bytes() == SCRIPT.to_bytes());
    let Some(line) = frame.current_line().filter(|_| in_script) else { return Ok(VmState::Continue) };
    if with_debugger(lua, |debugger| debugger.is_abandoned()).unwrap_or(false) {
        return Err(mlua::Error::runtime("script timed out after the debugging client disconnected"));
    }
    if !with_debugger(lua, |debugger| debugger.enter_line(line)).unwrap_or(false) {
        return Ok(VmState::Continue);
    }
    loop {
        let command = with_debugger(lua, |debugger| {
            debugger.flush();
            debugger.console.read_command()
        });
        let Some(Some(words)) = command else {
            // The client has disconnected, so let the script run on without stopping.
            with_debugger(lua, |debugger| debugger.disconnected = true);
            return Ok(VmState::Continue);
        };
        if let ControlFlow::Resume = execute_command(lua, &words)? {
            return Ok(VmState::Continue);
        }
    }
}

fn execute_command(lua: &Lua, words: &[Vec<u8>]) -> mlua::Result<ControlFlow> {
    let Some((name, rest)) = words.split_first() else { return Ok(ControlFlow::Prompt) };
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    match name.as_str() {
        "s" | "step" | "n" | "next" => {
            with_debugger(lua, |debugger| debugger.stepping = true);
            return Ok(ControlFlow::Resume);
        }
        "c" | "continue" => return Ok(ControlFlow::Resume),
        "a" | "abort" => return Err(mlua::Error::runtime("script aborted for user request")),
        "t" | "trace" => trace(lua),
        "p" | "print" if rest.len() == 1 => print(lua, &rest[0])?,
        "p" | "print" => print_all(lua)?,
        "e" | "eval" if !rest.is_empty() => eval(lua, &rest.join(b" ".as_slice()))?,
        "r" | "redis" if !rest.is_empty() => redis(lua, rest)?,
        _ => {
            with_debugger(lua, |debugger| match name.as_str() {
                "h" | "help" => HELP.iter().for_each(|line| debugger.log(*line)),
                "l" | "list" => debugger.list(words),
                "w" | "whole" => debugger.log_source_around(1, usize::MAX),
                "b" | "break" => debugger.breakpoints(rest),
                "m" | "maxlen" => debugger.set_max_len(rest.first()),
                _ => debugger.log("<error> Unknown Redis Lua debugger command or wrong number of arguments."),
            });
        }
    }
    Ok(ControlFlow::Prompt)
}

/// Returns the name and current line of each active function of the script, innermost first.
fn script_frames(lua: &Lua) -> Vec<(Option<String>, usize)> {
    let frame_at = |level| {
        lua.inspect_stack(level, |frame| {
            let in_script = frame.source().source.is_some_and(|source| source.as_bytes() == SCRIPT.to_bytes());
            let name = frame.names().name.map(|name| name.into_owned());
            in_script.then(|| (name, frame.current_line().unwrap_or(0)))
        })
    };
    (0..).map_while(frame_at).flatten().collect()
}

fn trace(lua: &Lua) {
    for (i, (name, line)) in script_frames(lua).into_iter().enumerate() {
        let (word, name) = (if i == 0 { "In" } else { "From" }, name.unwrap_or_else(|| "top level".to_owned()));
        with_debugger(lua, |debugger| {
            debugger.log(format!("{word} {name}:"));
            debugger.log_source_line(line);
        });
    }
}

/// Returns the local variables of the script's `frame`-th active function, in order of declaration.
fn locals(lua: &Lua, frame: usize) -> mlua::Result<Vec<(String, Value)>> {
    let slots = (1..).map_while(|index| frames::local(lua, SCRIPT, frame, index).transpose());
    slots.filter(|slot| !matches!(slot, Ok((name, _)) if name == "(*temporary)")).collect()
}

/// Returns the value of the innermost local variable called `name`, or else of the global KEYS or ARGV.
fn variable(lua: &Lua, name: &[u8]) -> mlua::Result<Option<Value>> {
    for frame in 0..script_frames(lua).len() {
        if let Some((_, value)) = locals(lua, frame)?.into_iter().find(|(local, _)| local.as_bytes() == name) {
            return Ok(Some(value));
        }
    }
    let global = ["KEYS", "ARGV"].into_iter().find(|global| global.as_bytes() == name);
    global.map(|global| lua.globals().get(global)).transpose()
}

fn print(lua: &Lua, name: &[u8]) -> mlua::Result<()> {
    match variable(lua, name)? {
        Some(value) => log_value(lua, "<value> ".to_owned(), &value),
        None => _ = with_debugger(lua, |debugger| debugger.log("No such variable.")),
    }
    Ok(())
}

fn print_all(lua: &Lua) -> mlua::Result<()> {
    let variables = locals(lua, 0)?;
    if variables.is_empty() {
        with_debugger(lua, |debugger| debugger.log("No local variables in the current context."));
    }
    for (name, value) in variables {
        log_value(lua, format!("<value> {name} = "), &value);
    }
    Ok(())
}

fn log_value(lua: &Lua, prefix: String, value: &Value) {
    let mut text = prefix.into_bytes();
    show::value(lua, &mut text, value);
    with_debugger(lua, |debugger| debugger.log_truncated(text));
}

/// Evaluates `code` as an expression or, if that does not compile, as statements.
fn eval(lua: &Lua, code: &[u8]) -> mlua::Result<()> {
    let compile = |text: &[u8]| super::source::compile(lua, text, "@ldb_eval");
    let failed = |text: &[u8]| {
        let text = text.trim_prefix(b"ERR ");
        with_debugger(lua, |debugger| debugger.log([b"<error> ", text].concat()));
    };
    let function = match compile(&[b"return ", code].concat()).or_else(|_| compile(code)) {
        Ok(function) => function,
        Err(message) => {
            failed(message.as_bytes());
            return Ok(());
        }
    };
    let Some(run) =
        with_debugger(lua, |debugger| debugger.eval_functions.as_ref().map(|tools| tools.run.clone())).flatten()
    else {
        return Ok(());
    };
    match run.call::<(bool, Value)>(function)? {
        (true, value) => log_value(lua, "<retval> ".to_owned(), &value),
        (false, error) => failed(&handler_message(&error)),
    }
    Ok(())
}

/// Runs a Redis command and logs its reply as in single-step mode.
fn redis(lua: &Lua, words: &[Vec<u8>]) -> mlua::Result<()> {
    let pcall = with_debugger(lua, |debugger| {
        debugger.stepping = true;
        debugger.eval_functions.as_ref().map(|tools| tools.pcall.clone())
    });
    if let Some(Some(pcall)) = pcall {
        let words =
            words.iter().map(|word| lua.create_string(word).map(Value::String)).collect::<mlua::Result<Vec<_>>>()?;
        pcall.call::<Value>(mlua::MultiValue::from_vec(words))?;
    }
    with_debugger(lua, |debugger| debugger.stepping = false);
    Ok(())
}
