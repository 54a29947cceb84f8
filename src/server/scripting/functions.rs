//! Function libraries and the engine that runs them.
//!
//! Loads, replaces, deletes and restores libraries, and runs FCALL. The Lua details are in `redstart_script`.
//!
//! Invariants: a library is loaded with all its functions or not at all, and a failed load leaves the existing
//! libraries unchanged. The engine is taken out of `Functions` only while it runs a function.
//!
//! Counterpart in C Redis: `functions.c`.

use redstart_base::glob::{self, Case};
use redstart_base::resp::ReplyBuf;
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_script::functions::FunctionEngine;
use redstart_script::library::{Header, Libraries, Library, Policy};
use redstart_script::{Host, KeysAndArgs, ScriptEngine, Verdict};
use redstart_store::call::{Args, Call, CmdError, CmdResult};

use super::host::ScriptKind;
use crate::Server;
use crate::runtime::version::REDIS_VERSION;
use crate::scripting::ScriptMode;

/// Time limit for running the top-level code of a library that a client loads.
const LOAD_TIMEOUT_MS: u64 = 500;
/// Time limit for a library's top-level code in redis-check-rdb and redis-check-aof. It is longer than
/// `LOAD_TIMEOUT_MS` so that a valid file does not fail on a busy machine.
const CHECK_TIMEOUT_MS: u64 = 10_000;

/// Where a function library comes from. This determines the time limit for loading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Client,
    /// The master, the AOF or an RDB file. The library was accepted before, so no load timeout applies.
    Trusted,
    /// redis-check-rdb or redis-check-aof. A time limit applies, so that a library with an endless loop cannot hang the
    /// tool.
    Checker,
}

#[derive(Default)]
pub(crate) struct Functions {
    engine: Option<Box<FunctionEngine>>,
    libraries: Libraries,
}

impl Functions {
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// Returns the memory of the Lua state in bytes, or 0 while a function is running.
    pub(crate) fn vm_memory(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.memory())
    }

    /// Returns `vm_memory` plus the freed blocks that the Lua state keeps for reuse.
    pub(crate) fn vm_allocated_memory(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.allocated_memory())
    }

    /// Iterates over the libraries whose names match `pattern`.
    pub(crate) fn matching<'a>(&'a self, pattern: Option<&'a [u8]>) -> impl Iterator<Item = &'a Library> {
        let fits = move |library: &&Library| {
            pattern.is_none_or(|p| glob::matches(p, library.name.as_bytes(), Case::Insensitive))
        };
        self.libraries.iter().filter(fits)
    }

    /// Compiles and adds a library, and returns its name. With `replace`, an existing library of that name is replaced.
    fn load(&mut self, code: &[u8], replace: bool, from: Source) -> Result<String, Vec<u8>> {
        let library = self.prepare(code, from, |libraries, name| replace || !libraries.contains(name))?;
        if let Some(function) = self.libraries.conflicting_function(&library) {
            let text = format!("Function {function} already exists");
            self.unregister(&library);
            return Err(text.into_bytes());
        }
        if let Some(old) = self.libraries.remove(&library.name) {
            self.unregister(&old);
        }
        let name = library.name.clone();
        self.libraries.insert(library);
        Ok(name)
    }

    /// Compiles a library and lets it register its functions.
    fn prepare(
        &mut self,
        code: &[u8],
        from: Source,
        name_allowed: impl FnOnce(&Libraries, &str) -> bool,
    ) -> Result<Library, Vec<u8>> {
        let Header { name, body } = Header::parse(code).map_err(String::into_bytes)?;
        if !name_allowed(&self.libraries, &name) {
            return Err(format!("Library '{name}' already exists").into_bytes());
        }
        let Some(engine) = &mut self.engine else { return Err(b"A function is already running".to_vec()) };
        let functions = engine.load(body, &mut LoadHost { began: ticks(), from })?;
        if functions.is_empty() {
            return Err(b"No functions registered".to_vec());
        }
        Ok(Library { name, code: code.to_vec(), functions })
    }

    /// Compiles all of the libraries, or none if one fails.
    fn prepare_all(&mut self, sources: &[Vec<u8>], from: Source) -> Result<Vec<Library>, Vec<u8>> {
        let mut new = Libraries::default();
        for code in sources {
            let library = self.prepare(code, from, |_, name| !new.contains(name)).and_then(|library| {
                match new.conflicting_function(&library).map(|function| format!("Function {function} already exists")) {
                    Some(text) => {
                        self.unregister(&library);
                        Err(text.into_bytes())
                    }
                    None => Ok(library),
                }
            });
            match library {
                Ok(library) => new.insert(library),
                Err(text) => {
                    new.iter().for_each(|library| self.unregister(library));
                    return Err(text);
                }
            }
        }
        Ok(new.into_list())
    }

    fn restore(&mut self, sources: &[Vec<u8>], policy: Policy, from: Source) -> Result<(), Vec<u8>> {
        let new = self.prepare_all(sources, from)?;
        match self.libraries.join(new, policy) {
            Ok(gone) => {
                gone.iter().for_each(|library| self.unregister(library));
                Ok(())
            }
            Err((text, refused)) => {
                refused.iter().for_each(|library| self.unregister(library));
                Err(text.into_bytes())
            }
        }
    }

    fn unregister(&mut self, library: &Library) {
        if let Some(engine) = &mut self.engine {
            engine.unregister(&library.functions);
        }
    }

    /// Implements FUNCTION DELETE. Returns false if the library does not exist.
    pub(crate) fn delete_library(&mut self, name: &[u8]) -> bool {
        let name = std::str::from_utf8(name).unwrap_or_default();
        let Some(library) = self.libraries.remove(name) else { return false };
        self.unregister(&library);
        true
    }

    /// Deletes all libraries and the Lua state. Used by FUNCTION FLUSH and before another dataset is loaded.
    pub(crate) fn flush(&mut self) {
        *self = Functions::default();
    }
}

/// Loads the function libraries of an RDB file into a temporary engine. Returns the error that a server would report
/// when loading them. Without `has_server_alias`, the engine lacks the global `server`, as Redis does.
pub fn check_libraries(sources: &[Vec<u8>], has_server_alias: bool) -> Result<(), Vec<u8>> {
    let engine = ScriptEngine::new(REDIS_VERSION, 0, false).and_then(FunctionEngine::new).and_then(|mut engine| {
        if !has_server_alias {
            engine.remove_server_alias()?;
        }
        Ok(engine)
    });
    let engine = engine.map_err(|error| format!("Failed to start the Lua interpreter: {error}").into_bytes())?;
    let mut functions = Functions { engine: Some(Box::new(engine)), ..Functions::default() };
    sources.iter().try_for_each(|code| functions.load(code, false, Source::Checker).map(drop))
}

/// The `script::Host` used while a function library's top-level code runs. It rejects all Redis commands.
struct LoadHost {
    began: u64,
    from: Source,
}

impl Host for LoadHost {
    fn call(&mut self, _: Args<'_>, reply: &mut ReplyBuf) -> Verdict {
        reply.error(b"ERR redis.call/pcall can only be called inside a script invocation");
        Verdict::Continue
    }

    fn on_tick(&mut self) -> Verdict {
        let ms = ns_since(self.began) / 1_000_000;
        match self.from {
            Source::Client if ms > LOAD_TIMEOUT_MS => Verdict::Stop,
            Source::Checker if ms > CHECK_TIMEOUT_MS => Verdict::Stop,
            _ => Verdict::Continue,
        }
    }

    fn log(&mut self, level: u8, words: Args<'_>) {
        super::host::script_log(level, words);
    }

    fn set_propagation(&mut self, _: bool, _: bool) {}

    fn acl_allows(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn record_error(&mut self, _: &[u8]) {}
}

fn to_cmd_error(text: Vec<u8>) -> CmdError {
    CmdError::Text([b"ERR ".as_slice(), &text].concat())
}

impl Server {
    /// Creates the function engine if it does not exist yet.
    fn ensure_function_engine(&mut self, functions: &mut Functions) -> Result<(), CmdError> {
        if functions.engine.is_none() {
            let engine = FunctionEngine::new(self.new_engine()?);
            let failed = |error| CmdError::text(format!("ERR Failed to start the Lua interpreter: {error}"));
            functions.engine = Some(Box::new(engine.map_err(failed)?));
        }
        Ok(())
    }

    /// Calls `act` on the libraries with the engine initialized. Fails while a script or function is running.
    fn with_functions<R>(&mut self, act: impl FnOnce(&mut Functions) -> Result<R, Vec<u8>>) -> Result<R, CmdError> {
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script is already running"));
        }
        let mut functions = std::mem::take(&mut self.functions);
        let result =
            self.ensure_function_engine(&mut functions).and_then(|()| act(&mut functions).map_err(to_cmd_error));
        self.functions = functions;
        result
    }

    pub(crate) fn load_library(&mut self, code: &[u8], replace: bool, from: Source) -> Result<String, CmdError> {
        self.with_functions(|functions| functions.load(code, replace, from))
    }

    /// Implements FUNCTION RESTORE, which loads all of the libraries or none.
    pub(crate) fn restore_libraries(&mut self, sources: &[Vec<u8>], policy: Policy, from: Source) -> CmdResult {
        self.with_functions(|functions| functions.restore(sources, policy, from))
    }

    /// Loads a function library from an RDB file. If `into` is given, the library is added to `into` instead of the
    /// server's libraries, so clients do not see it yet.
    pub(crate) fn load_saved_library(
        &mut self,
        code: &[u8],
        merge: bool,
        into: Option<&mut Functions>,
    ) -> Result<(), CmdError> {
        match into {
            Some(functions) => {
                self.ensure_function_engine(functions)?;
                functions.load(code, merge, Source::Trusted).map(|_| ()).map_err(to_cmd_error)
            }
            None => self.load_library(code, merge, Source::Trusted).map(|_| ()),
        }
    }

    /// Implements FCALL and FCALL_RO.
    pub(crate) fn call_function(&mut self, call: &mut Call<'_>, mode: ScriptMode) -> CmdResult {
        let Some(function) = self.functions.libraries.callable(call.arg(1)) else {
            return Err(CmdError::Fixed("ERR Function not found"));
        };
        let keys = key_count(call)?;
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script is already running"));
        }
        let permissions = self.script_permissions(Some(function.flags), mode, *call.caller)?;
        let Some(mut engine) = self.functions.engine.take() else {
            return Err(CmdError::Fixed("ERR Function not found"));
        };
        let given = KeysAndArgs { args: call.args, keys };
        self.declare_keys(call.caller.client, given.keys());
        let result = self.run_script(call, ScriptKind::Function, permissions, |host, reply| {
            engine.call(function.callback, given, host, reply)
        });
        // Put the engine back, unless a new dataset with its own engine was loaded during the call.
        self.functions.engine.get_or_insert(engine);
        result
    }
}

/// Parses and validates the `numkeys` argument.
fn key_count(call: &Call<'_>) -> Result<usize, CmdError> {
    let Ok(keys) = call.args.int(2) else { return Err(CmdError::Fixed("ERR Bad number of keys provided")) };
    if keys > call.args.len() as i64 - 3 {
        return Err(CmdError::Fixed("ERR Number of keys can't be greater than number of args"));
    }
    usize::try_from(keys).map_err(|_| CmdError::Fixed("ERR Number of keys can't be negative"))
}
